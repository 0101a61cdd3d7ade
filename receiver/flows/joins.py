"""Count the members of joins, and release the tasks of those that are complete, in the caller's transaction.

Whoever counts holds the join's row until the COMMIT, so of members that end together, exactly one is the last. The row
is locked once for a whole group of results, after their functions have run.

An application locks a blocked row when it submits the same key again, and a revocation when it cancels. It may then
want a row that a result function has written. So a release never waits for those two locks.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import msgspec

from orbit.protocol.errors import InvalidJSON
from receiver.flows.decision import failure_key, next_state, should_update_member, with_updated_counts
from receiver.outbox.request import decode_request
from receiver.records.joins import changes, lookups
from receiver.records.joins.states import FAILED, OPEN_JOIN_STATES, PENDING, Join, JoinState
from receiver.records.outbox import blocked, transitions
from receiver.records.outbox.order import head_start_s
from receiver.records.outbox.replayed import is_unchecked
from receiver.records.outbox.states import RowState, valid_time
from receiver.records.revocations import statements as revocations

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction


MAX_MEMBERS_PER_STATEMENT: Final = 1000
"""One statement names at most so many members, so that it ends soon and MySQL still uses its index."""


class MemberUpdate(NamedTuple):
    """A member's state, and its place in a chord."""

    state: str
    position: int | None = None


MemberUpdates: TypeAlias = Mapping[str, Mapping[str, MemberUpdate]]
"""Reports by the id of the join, and then by that of the member."""


async def count_members(
    tx: Transaction, locked: Iterable[Join], updates: MemberUpdates, *, may_be_replay: bool
) -> list[Join]:
    """Record the reports about members, decide each locked join, and return those that have released their tasks.

    If the members' results `may_be_replay`, a task that a replay has derived is set aside, because it may have run
    under another key; see `receiver.records.outbox.replayed`.
    """
    released = []
    for original in locked:
        if original.state not in OPEN_JOIN_STATES:
            continue
        join, join_updates = original, sorted(updates.get(original.id, {}).items())
        for start in range(0, len(join_updates), MAX_MEMBERS_PER_STATEMENT):
            join = await _record_updates(tx, join, dict(join_updates[start : start + MAX_MEMBERS_PER_STATEMENT]))
        join = join._replace(state=next_state(join, await _blocking_added_states(tx, join)))
        if join.state == JoinState.RELEASED and not await release(tx, join, may_be_replay=may_be_replay):
            join = join._replace(state=JoinState.READY)
        if join != original:
            await changes.save(tx, join)
        if join.state == JoinState.RELEASED:
            released.append(join)
        elif join.state == JoinState.FAILED and original.state != JoinState.FAILED:
            await send_failure(tx, join)
    return released


async def _record_updates(tx: Transaction, join: Join, updates: Mapping[str, MemberUpdate]) -> Join:
    """Write the members that have news, and return the join with its new counts."""
    rows = await tx.fetch(lookups.MEMBERS_BY_ID, {"id": join.id, "members": sorted(updates), "run": join.run})
    known = {member: (state, is_added) for member, state, is_added in rows}
    changed = []
    for member, update in sorted(updates.items()):
        old_state, is_added = known.get(member, (None, False))
        # Only a chord learns of its members when they end.
        if (old_state is not None or join.is_chord) and should_update_member(old_state, update.state):
            changed.append(
                {"join_id": join.id, "member_id": member, "run": join.run, "added": is_added} | update._asdict()
            )
            join = join if is_added else with_updated_counts(join, old_state, update.state)
    if changed:
        await tx.execute(changes.SAVE_MEMBERS.of(changed))
    return join


async def _blocking_added_states(tx: Transaction, join: Join) -> Sequence[str]:
    """Return the state of an added member that keeps a chord from its callback. Only the last members ask for it."""
    if join.is_chord and join.have_all_members_ended:
        for state in (PENDING, FAILED):
            if await tx.fetch(lookups.ANY_ADDED, {"id": join.id, "run": join.run, "state": state}):
                return [state]
    return []


async def release(tx: Transaction, join: Join, *, may_be_replay: bool) -> bool:
    """Let the relay submit the task of a locked join, unless a person has released or discarded it.

    Return False if another transaction has locked the task's row. Nobody checks a chord later, so that waits instead.
    """
    row = {"key": join.key, "queue_id": join.queue_id}
    if not (locked_rows := await tx.fetch(blocked.LOCK_TASK if join.is_chord else blocked.TRY_LOCK_TASK, row)):
        return not await tx.fetch(blocked.IS_BLOCKED, row)
    ((request, reason, created_at),) = locked_rows
    may_be_duplicate = may_be_replay and is_unchecked(reason)
    state, reason = (RowState.REFUSED.value, reason) if may_be_duplicate else (RowState.WAITING.value, None)
    # The row counts as new, so that it is neither late nor too old.
    await tx.execute(
        transitions.RELEASE, {**row, "state": state, "reason": reason, "head_start_s": _head_start_s(request, join)}
    )
    if not join.is_chord:
        await _keep_cancellations(tx, join, valid_time(created_at))
    return True


async def _keep_cancellations(tx: Transaction, join: Join, since: datetime) -> None:
    """A cancellation only holds for older rows, so the join keeps the row's first time; see `receiver.outbox.revoked`.

    Those that are committed are also renewed, for workers of 0.6.0, and so that they last as long as the task.
    """
    await tx.execute(changes.NOTE_RELEASE, {"id": join.id, "since": since})
    for (queue_id,) in await tx.fetch(revocations.TRY_LOCK_OF_TASK, {"key": join.key, "since": since}):
        await tx.execute(revocations.RENEW, {"key": join.key, "queue_id": queue_id})


async def send_failure(tx: Transaction, join: Join) -> None:
    """Send a chord's task under another key, which tells it to fail or revoke the callback. The row stays blocked."""
    row = {"key": join.key, "queue_id": join.queue_id}
    for request, _, _ in await tx.fetch(blocked.LOCK_TASK, row):
        copy, head_start = failure_key(join.key or ""), _head_start_s(request, join)
        await tx.execute(transitions.SEND_COPY, {**row, "copy": copy, "head_start_s": head_start})


def _head_start_s(request: bytes, join: Join) -> int:
    try:
        return head_start_s(decode_request(request, join.queue_id), datetime.now(UTC).replace(tzinfo=None))
    except (InvalidJSON, msgspec.MsgspecError):
        return 1  # the relay refuses a damaged row, and says so

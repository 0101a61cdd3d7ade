"""Record which tasks have finished, and release the tasks that have waited for them, in the caller's transaction.

The caller holds the lock on the join until the COMMIT, so of members that finish together, exactly one is the last. A
join is locked once for a whole batch of results, after their result functions ran.

So our transaction already holds the locks on the rows that those functions have written, and the application's own
transactions may be waiting for them. Such a transaction can in turn hold the lock on a blocked row, if it has submitted
the same key again, or on a revocation. If we waited for it, that would be a deadlock. So the release of a task with
`after` never waits for those two locks.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import msgspec

from orbit.protocol.errors import InvalidJSON
from receiver.core.records.join_states import FAILED, OPEN_JOIN_STATES, PENDING, Join, JoinState
from receiver.core.records.outbox import transitions
from receiver.core.records.outbox.order import head_start_s
from receiver.core.records.outbox.replayed import is_unchecked
from receiver.core.records.outbox.states import RowState, valid_time
from receiver.flows.decision import failure_key, next_state, should_update_member, with_updated_counts
from receiver.flows.records import blocked, revocations
from receiver.flows.records.joins import changes, lookups
from receiver.outbox.request import decode_request

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction


MAX_MEMBERS_PER_STATEMENT: Final = 1000
"""One statement names at most so many members, so that it ends soon and MySQL still uses its index."""


class MemberUpdate(NamedTuple):
    state: str
    position: int | None = None


MemberUpdates: TypeAlias = Mapping[str, Mapping[str, MemberUpdate]]
"""Updates by the id of the join, and then by that of the member."""


async def count_members(
    tx: Transaction, locked: Iterable[Join], updates: MemberUpdates, *, may_be_replay: bool
) -> list[Join]:
    """Apply the updates to the locked joins, and return those that have released their tasks.

    `may_be_replay` says that the members' results may be processed for a second time; see
    `receiver.core.records.outbox.replayed`.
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
    rows = await tx.fetch(lookups.MEMBERS_BY_ID, {"id": join.id, "members": sorted(updates), "run": join.run})
    known = {member: (state, is_added) for member, state, is_added in rows}
    changed = []
    for member, update in sorted(updates.items()):
        old_state, is_added = known.get(member, (None, False))
        # A join for `after` has rows for all its members from the start, so a task without a row is no member. A chord
        # only gets a member's row when that ends.
        if (old_state is not None or join.is_chord) and should_update_member(old_state, update.state):
            changed.append(
                {"join_id": join.id, "member_id": member, "run": join.run, "added": is_added} | update._asdict()
            )
            join = join if is_added else with_updated_counts(join, old_state, update.state)
    if changed:
        await tx.execute(changes.SAVE_MEMBERS.of(changed))
    return join


async def _blocking_added_states(tx: Transaction, join: Join) -> Sequence[str]:
    """The members from `add_to_chord` are not in the join's counts, but must also succeed."""
    if join.is_chord and join.have_all_members_ended:
        for state in (PENDING, FAILED):
            if await tx.fetch(lookups.ANY_ADDED, {"id": join.id, "run": join.run, "state": state}):
                return [state]
    return []


async def release(tx: Transaction, join: Join, *, may_be_replay: bool) -> bool:
    """Unblock the task of a locked join, unless an operator has already started or discarded it.

    Return False if another transaction has locked the task's row, so that the periodic check in `checks` must try
    again. That check does not cover chords, so for a chord this waits for the lock instead.
    """
    row = {"key": join.key, "queue_id": join.queue_id}
    if not (locked_rows := await tx.fetch(blocked.LOCK_TASK if join.is_chord else blocked.TRY_LOCK_TASK, row)):
        return not await tx.fetch(blocked.IS_BLOCKED, row)
    ((request, reason, created_at),) = locked_rows
    may_be_duplicate = may_be_replay and is_unchecked(reason)
    state, reason = (RowState.REFUSED.value, reason) if may_be_duplicate else (RowState.WAITING.value, None)
    # RELEASE renews `created_at`. Otherwise, a task that has waited for long would be reported as late, or be refused
    # as older than Orbit's retention.
    await tx.execute(
        transitions.RELEASE, {**row, "state": state, "reason": reason, "head_start_s": _head_start_s(request, join)}
    )
    if not join.is_chord:
        await _keep_cancellations(tx, join, valid_time(created_at))
    return True


async def _keep_cancellations(tx: Transaction, join: Join, since: datetime) -> None:
    """Keep the cancellations of a task valid, although its release has made its row look new.

    A cancellation only applies to rows that are older than it. So the join keeps the row's original time, `since`.

    Committed cancellations also get a new time, which keeps retention from deleting them before their task.
    """
    await tx.execute(changes.NOTE_RELEASE, {"id": join.id, "since": since})
    for (queue_id,) in await tx.fetch(revocations.TRY_LOCK_OF_TASK, {"key": join.key, "since": since}):
        await tx.execute(revocations.RENEW, {"key": join.key, "queue_id": queue_id})


async def send_failure(tx: Transaction, join: Join) -> None:
    """Tell Celery that a chord has failed, by sending a copy of its blocked task under another key.

    That key (`failure_key`) tells the copy to fail or revoke the chord's body, instead of starting it.
    """
    row = {"key": join.key, "queue_id": join.queue_id}
    for request, _, _ in await tx.fetch(blocked.LOCK_TASK, row):
        copy, head_start = failure_key(join.key or ""), _head_start_s(request, join)
        await tx.execute(transitions.SEND_COPY, {**row, "copy": copy, "head_start_s": head_start})


def _head_start_s(request: bytes, join: Join) -> int:
    try:
        return head_start_s(decode_request(request, join.queue_id), datetime.now(UTC).replace(tzinfo=None))
    except (InvalidJSON, msgspec.MsgspecError):
        # The request is damaged. Release it anyway, with a minimal head start: the relay will refuse and report it.
        return 1

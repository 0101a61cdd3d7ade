"""Count the members of joins, and release the tasks of those that are complete, in the caller's transaction.

Whoever counts holds the join's row until the COMMIT, so of members that end together, exactly one is the last. The row
is locked once for a whole group of results, after their functions have run. The order of locks is: joins by their ids,
their members, the outbox, the revocations.

An application locks a blocked row when it submits the same key again, and a revocation when it cancels. It may then
want a row that a result function has written. So a release never waits for those two locks.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import msgspec

from orbit.mysql.rows import RepeatedRow
from orbit.protocol.errors import InvalidJSON
from receiver.flows.decision import counted, failure_key, is_news, next_state
from receiver.outbox.after import BLOCKED
from receiver.outbox.order import head_start_s
from receiver.outbox.replayed import is_unchecked
from receiver.outbox.request import task_in, valid_time
from receiver.records.access import sql
from receiver.records.joins.states import COLUMNS, FAILED, OPEN, PENDING, Join, State

if TYPE_CHECKING:
    from orbit.mysql.statement import Written
    from orbit.mysql.transaction import Transaction


MEMBERS_AT_ONCE: Final = 1000
"""One statement names at most so many members, so that it ends soon and MySQL still uses its index."""

_LOCK: Final = sql(
    f"SELECT {COLUMNS} FROM receiver_joins FORCE INDEX (PRIMARY) WHERE join_id IN ($ids) ORDER BY join_id FOR UPDATE"
)
_CREATE_UNKNOWN: Final = RepeatedRow(
    sql(
        f"INSERT INTO receiver_joins ({COLUMNS}, changed_at)"
        " VALUES ($id, NULL, $queue_id, 0, 1, NULL, 0, 0, 0, 'unknown', UTC_TIMESTAMP(6))"
        " AS new ON DUPLICATE KEY UPDATE join_id = new.join_id"
    )
)
_SAVE: Final = sql(
    "UPDATE receiver_joins SET succeeded = $succeeded, failed = $failed, missing = $missing,"
    " changed_at = IF(state = $state, changed_at, UTC_TIMESTAMP(6)), state = $state WHERE join_id = $id"
)
_MEMBERS: Final = sql(
    "SELECT member_id, state, added FROM receiver_members FORCE INDEX (PRIMARY)"
    " WHERE join_id = $id AND member_id IN ($members) AND run = $run"
)
SAVE_MEMBERS: Final = RepeatedRow(
    sql(
        "INSERT INTO receiver_members (join_id, member_id, run, added, position, state)"
        " VALUES ($join_id, $member_id, $run, $added, $position, $state) AS new ON DUPLICATE KEY UPDATE run = new.run,"
        " added = new.added, position = COALESCE(new.position, receiver_members.position), state = new.state"
    )
)
_ANY_ADDED: Final = sql(
    "SELECT 1 FROM receiver_members FORCE INDEX (PRIMARY)"
    " WHERE join_id = $id AND run = $run AND added AND state = $state LIMIT 1"
)
# A row that is longer than its request has taken the key of a discarded one, and its own join is not made yet.
_BLOCKED_ROW: Final = (
    f"WHERE operation_key = $key AND queue_id = $queue_id AND state = '{BLOCKED}' AND LENGTH(request) <= request_bytes"
)
_BY_KEY: Final = "receiver_outbox FORCE INDEX (PRIMARY)"
_TASK: Final = f"SELECT CAST(request AS BINARY), reason, created_at FROM {_BY_KEY} {_BLOCKED_ROW}"
_LOCK_TASK: Final = sql(f"{_TASK} FOR UPDATE")
_TRY_LOCK_TASK: Final = sql(f"{_TASK} FOR UPDATE SKIP LOCKED")
_IS_BLOCKED: Final = sql(f"SELECT 1 FROM {_BY_KEY} {_BLOCKED_ROW}")
_DUE: Final = "SUBDATE(UTC_TIMESTAMP(6), INTERVAL $head_start_s SECOND)"
_RELEASE: Final = sql(
    f"UPDATE {_BY_KEY} SET state = $state, reason = $reason,"
    f" created_at = UTC_TIMESTAMP(6), due_at = {_DUE} {_BLOCKED_ROW}"
)
_NOTE_RELEASE: Final = sql(
    "UPDATE receiver_joins SET blocked_at = $since, changed_at = UTC_TIMESTAMP(6) WHERE join_id = $id"
)
_REVOCATIONS: Final = "receiver_revocations FORCE INDEX (PRIMARY)"
_OF_TASK: Final = "WHERE kind = 'key' AND target = $key"
_TRY_LOCK_REVOCATIONS: Final = sql(
    f"SELECT queue_id FROM {_REVOCATIONS} {_OF_TASK} AND revoked_at >= $since FOR UPDATE SKIP LOCKED"
)
_RENEW_REVOCATION: Final = sql(
    f"UPDATE {_REVOCATIONS} SET revoked_at = UTC_TIMESTAMP(6) {_OF_TASK} AND queue_id = $queue_id"
)
_SEND_COPY: Final = sql(
    "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, trace,"
    " state, created_at, due_at) SELECT * FROM (SELECT $copy AS copy_key, queue_id, handler, request, request_bytes,"
    f" request_sha256, trace, 'waiting' AS copy_state, UTC_TIMESTAMP(6) AS copy_created_at, {_DUE} AS copy_due_at"
    f" FROM receiver_outbox {_BLOCKED_ROW}) AS copied ON DUPLICATE KEY UPDATE operation_key = $copy"
)


class Report(NamedTuple):
    """A member's state, and its place in a chord."""

    state: str
    position: int | None = None


Reports: TypeAlias = Mapping[str, Mapping[str, Report]]
"""Reports by the id of the join, and then by that of the member."""


async def lock(tx: Transaction, ids: Collection[str]) -> list[Join]:
    """Lock those of these joins that exist."""
    return [Join._make(row) for row in await tx.fetch(_LOCK, {"ids": sorted(ids)})] if ids else []


async def lock_or_create(tx: Transaction, ids: Collection[str], queue_id: str) -> list[Join]:
    """Lock these joins. A member can end before its chord is written, as in a replay, so missing ones are created."""
    if ids:
        await tx.execute(creation_of(ids, queue_id))
    return await lock(tx, ids)


def creation_of(ids: Collection[str], queue_id: str) -> Written:
    """Return the statement that locks these joins in their order, and creates the missing ones as UNKNOWN."""
    return _CREATE_UNKNOWN.of([{"id": one, "queue_id": queue_id} for one in sorted(ids)])


async def count(tx: Transaction, locked: Iterable[Join], reports: Reports, *, may_be_replay: bool) -> list[Join]:
    """Record the reports about members, decide each locked join, and return those that have released their tasks.

    If the members' results `may_be_replay`, a task that a replay has derived is set aside, because it may have run
    under another key; see `receiver.outbox.replayed`.
    """
    released = []
    for before in locked:
        if before.state not in OPEN:
            continue
        join, reported = before, sorted(reports.get(before.id, {}).items())
        for start in range(0, len(reported), MEMBERS_AT_ONCE):
            join = await _record(tx, join, dict(reported[start : start + MEMBERS_AT_ONCE]))
        join = join._replace(state=next_state(join, await _added_states(tx, join)))
        if join.state == State.RELEASED and not await release(tx, join, may_be_replay=may_be_replay):
            join = join._replace(state=State.READY)
        if join != before:
            await save(tx, join)
        if join.state == State.RELEASED:
            released.append(join)
        elif join.state == State.FAILED and before.state != State.FAILED:
            await send_failure(tx, join)
    return released


async def save(tx: Transaction, join: Join) -> None:
    """Write the counts and the state of a locked join."""
    await tx.execute(_SAVE, {name: getattr(join, name) for name in _SAVE.names})


async def _record(tx: Transaction, join: Join, reports: Mapping[str, Report]) -> Join:
    """Write the members that have news, and return the join with its new counts."""
    rows = await tx.fetch(_MEMBERS, {"id": join.id, "members": sorted(reports), "run": join.run})
    known = {member: (state, added) for member, state, added in rows}
    changed = []
    for member, report in sorted(reports.items()):
        old, added = known.get(member, (None, False))
        # Only a chord learns of its members when they end.
        if (old is not None or join.is_chord) and is_news(old, report.state):
            changed.append(
                {"join_id": join.id, "member_id": member, "run": join.run, "added": added} | report._asdict()
            )
            join = join if added else counted(join, old, report.state)
    if changed:
        await tx.execute(SAVE_MEMBERS.of(changed))
    return join


async def _added_states(tx: Transaction, join: Join) -> Sequence[str]:
    """Return the state of an added member that keeps a chord from its callback. Only the last members ask for it."""
    if join.is_chord and join.has_all_ends:
        for state in (PENDING, FAILED):
            if await tx.fetch(_ANY_ADDED, {"id": join.id, "run": join.run, "state": state}):
                return [state]
    return []


async def release(tx: Transaction, join: Join, *, may_be_replay: bool) -> bool:
    """Let the relay submit the task of a locked join, unless a person has released or discarded it.

    Return False if another transaction has locked the task's row. Nobody checks a chord later, so that waits instead.
    """
    row = {"key": join.key, "queue_id": join.queue_id}
    if not (found := await tx.fetch(_LOCK_TASK if join.is_chord else _TRY_LOCK_TASK, row)):
        return not await tx.fetch(_IS_BLOCKED, row)
    ((request, reason, created_at),) = found
    is_in_doubt = may_be_replay and is_unchecked(reason)
    state, reason = ("refused", reason) if is_in_doubt else ("waiting", None)
    # The row counts as new, so that it is neither late nor too old.
    await tx.execute(_RELEASE, {**row, "state": state, "reason": reason, "head_start_s": _head_start_s(request, join)})
    if not join.is_chord:
        await _keep_cancellations(tx, join, valid_time(created_at))
    return True


async def _keep_cancellations(tx: Transaction, join: Join, since: datetime) -> None:
    """A cancellation only holds for older rows, so the join keeps the row's first time; see `receiver.outbox.revoked`.

    Those that are committed are also renewed, for workers of 0.6.0, and so that they last as long as the task.
    """
    await tx.execute(_NOTE_RELEASE, {"id": join.id, "since": since})
    for (queue_id,) in await tx.fetch(_TRY_LOCK_REVOCATIONS, {"key": join.key, "since": since}):
        await tx.execute(_RENEW_REVOCATION, {"key": join.key, "queue_id": queue_id})


async def send_failure(tx: Transaction, join: Join) -> None:
    """Send a chord's task under another key, which tells it to fail or revoke the callback. The row stays blocked."""
    row = {"key": join.key, "queue_id": join.queue_id}
    for request, _, _ in await tx.fetch(_LOCK_TASK, row):
        copy, head_start = failure_key(join.key or ""), _head_start_s(request, join)
        await tx.execute(_SEND_COPY, {**row, "copy": copy, "head_start_s": head_start})


def _head_start_s(request: bytes, join: Join) -> int:
    try:
        return head_start_s(task_in(request, join.queue_id), datetime.now(UTC).replace(tzinfo=None))
    except (InvalidJSON, msgspec.MsgspecError):
        return 1  # the relay refuses a damaged row, and says so

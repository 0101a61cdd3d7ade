"""The SQL that locks and writes joins and their members, in the caller's transaction.

The functions are safe to cancel.
"""
# ruff: noqa: S608 - only constants are formatted

from collections.abc import Collection
from typing import Final

from orbit.mysql.rows import RepeatedRow
from orbit.mysql.statement import Written
from orbit.mysql.transaction import BoundStatement, Transaction
from receiver.core.records.access import pyformat_sql, sql
from receiver.core.records.join_states import COLUMNS, Join, JoinState
from receiver.flows.records.joins import chords

_LOCK: Final = sql(
    f"SELECT {COLUMNS} FROM receiver_joins FORCE INDEX (PRIMARY) WHERE join_id IN ($ids) ORDER BY join_id FOR UPDATE"
)
# If the join exists, the UPDATE changes nothing, but locks it.
_CREATE_UNKNOWN: Final = RepeatedRow(
    sql(
        f"INSERT INTO receiver_joins ({COLUMNS}, changed_at)"
        " VALUES ($id, NULL, $queue_id, 0, 1, NULL, 0, 0, 0, 'unknown', UTC_TIMESTAMP(6))"
        " AS new ON DUPLICATE KEY UPDATE join_id = new.join_id"
    )
)
# New counts alone do not move `changed_at`; only a new state does. MySQL assigns from left to right, so the IF still
# sees the old state.
_SAVE: Final = sql(
    "UPDATE receiver_joins SET succeeded = $succeeded, failed = $failed, missing = $missing,"
    " changed_at = IF(state = $state, changed_at, UTC_TIMESTAMP(6)), state = $state WHERE join_id = $id"
)
BEGIN_AFTER: Final = sql(
    "UPDATE receiver_joins SET operation_key = $key, queue_id = $queue_id, any_end = $any_end, run = $run,"
    " size = $size, succeeded = 0, failed = 0, missing = 0, state = 'waiting', changed_at = UTC_TIMESTAMP(6),"
    " blocked_at = NULL WHERE join_id = $id"
)
BEGIN_CHORDS: Final = RepeatedRow(pyformat_sql(chords.BEGIN))
NOTE_RELEASE: Final = sql(
    "UPDATE receiver_joins SET blocked_at = $since, changed_at = UTC_TIMESTAMP(6) WHERE join_id = $id"
)
"""Keeps `$since`, the time at which the application wrote a task that is now released. The release overwrites that
time in the outbox, but a worker needs it, because a cancellation only applies to a task that was written before it."""
DISMISS: Final = sql(
    "UPDATE receiver_joins FORCE INDEX (PRIMARY) SET state = 'closed', changed_at = UTC_TIMESTAMP(6)"
    " WHERE join_id IN ($ids) AND state = $state"
)
SAVE_MEMBERS: Final = RepeatedRow(
    sql(
        "INSERT INTO receiver_members (join_id, member_id, run, added, position, state)"
        " VALUES ($join_id, $member_id, $run, $added, $position, $state) AS new ON DUPLICATE KEY UPDATE run = new.run,"
        " added = new.added, position = COALESCE(new.position, receiver_members.position), state = new.state"
    )
)


async def lock(tx: Transaction, ids: Collection[str]) -> list[Join]:
    return [Join._make(row) for row in await tx.fetch(_LOCK, {"ids": sorted(ids)})] if ids else []


def lock_statements(ids: Collection[str]) -> list[BoundStatement]:
    return [(_LOCK, {"ids": sorted(ids)})] if ids else []


async def lock_or_create(tx: Transaction, ids: Collection[str], queue_id: str) -> list[Join]:
    """A member can end before its chord is written, as when results are replayed after a restore from a backup."""
    if ids:
        await tx.execute(create_statement(ids, queue_id))
    return await lock(tx, ids)


def create_statement(ids: Collection[str], queue_id: str) -> Written:
    return _CREATE_UNKNOWN.of([{"id": join_id, "queue_id": queue_id} for join_id in sorted(ids)])


async def save(tx: Transaction, join: Join) -> None:
    await tx.execute(_SAVE, {name: getattr(join, name) for name in _SAVE.names})


async def close(tx: Transaction, join: Join) -> None:
    await save(tx, join._replace(state=JoinState.CLOSED))

"""Read and write `receiver_state`, a key-value store for the receiver's own bookkeeping.

A value is missing, set, or empty. An empty value counts as deleted, because a receiver's account need not have the
privilege DELETE. The module that writes a value defines its name and its encoding.

The calls run in the caller's transaction, so a value commits together with the rows that it describes, and the caller
decides what to lock, and in which order. A transaction that stores events reads its values without a lock.

Two values are times that explain why an old event is missing from the inbox, so that it is not taken for lost:

- `pruned_until`: events up to this time were deleted here on purpose. Even if Orbit still has one, it is not fetched
  again, because the inbox could not recognise it as a duplicate.
- `removed_until`: Orbit has deleted tasks that ended up to this time. Such an event is only excused if Orbit lacks it
  too. If Orbit still has it, it must be stored.

`receiver prune --tasks` only advances the first. Retention advances both, but keeps `pruned_until` before the oldest
event that Orbit has yet to deliver.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.json.values import format_time, parse_time
from receiver.core.records.access import RowReader, sql
from receiver.core.records.locks import turn_row

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import BoundStatement, Transaction

CALL_TIMEOUT_S: Final = 10.0
"""The time limit for a short call to the database outside the transaction that stores events."""

SHARED_OWNER: Final = ""
"""The `consumer_name` of the values that belong to no single receiver name."""
DATABASE_ID: Final = "database_id"
"""The name of the id by which a receiver recognises its database. Each receiver writes this value at its first start,
so the rows with this name also tell which receivers use the database."""
_PRUNED_UNTIL: Final = "pruned_until"
TASKS_PRUNED_UNTIL: Final = "tasks_pruned_until"
"""The name of a second copy of `pruned_until`. A receiver with a handler refuses the events up to this time.

It cannot use the first copy for that, which does not prove a deletion: the command `receiver bind` of release 0.2.0
also wrote it, although older events could still arrive.
"""
_REMOVED_UNTIL: Final = "removed_until"
_WHOLE_DATABASE: Final = {"consumer_name": SHARED_OWNER, "queue_id": ""}
_EMBEDDED_QUEUE: Final = "embedded_queue_id"
"""Records that Orbit runs embedded in this database, because two Orbits must not take tasks from one outbox."""

_SELECT: Final = "SELECT value FROM receiver_state WHERE $scope AND name = $name"
_READ: Final = sql(_SELECT)
_LOCK: Final = sql(f"{_SELECT} FOR UPDATE")
_READ_AFTER_WRITER: Final = sql(f"{_SELECT} LOCK IN SHARE MODE")
_WAIT_FOR_WRITE: Final = sql("SELECT updated_at FROM receiver_state WHERE $scope AND name = $name LOCK IN SHARE MODE")
_INSERT: Final = (
    "INSERT INTO receiver_state (consumer_name, queue_id, name, value, updated_at)"
    " VALUES ($consumer_name, $queue_id, $name, $value, UTC_TIMESTAMP(6)) AS new ON DUPLICATE KEY UPDATE"
)
_WRITE: Final = sql(f"{_INSERT} value = new.value, updated_at = new.updated_at")
_INSERT_IF_MISSING: Final = sql(f"{_INSERT} value = receiver_state.value")
_NAMED_LIKE: Final = sql(
    "SELECT name, value, updated_at FROM receiver_state WHERE $scope AND name LIKE $pattern AND value <> ''"
    " ORDER BY name LIMIT $most"
)
_OF_RECEIVERS: Final = f"receiver_state WHERE consumer_name > '{SHARED_OWNER}' AND name = '{DATABASE_ID}'"
"""The first condition keeps a scan away from the rows of `locks` and `families`, which are many, and often locked."""
RECEIVED_QUEUES: Final = sql(f"SELECT DISTINCT queue_id FROM {_OF_RECEIVERS} LIMIT 1000")
"""The queues of all receivers that have ever started on this database. The table has a few rows for each."""
QUEUE_OF_EACH_RECEIVER: Final = sql(f"SELECT queue_id FROM {_OF_RECEIVERS} LIMIT 1000")
"""A queue appears once for each name under which a receiver of it has started."""
ALL_RECEIVERS: Final = sql(f"SELECT consumer_name, queue_id FROM {_OF_RECEIVERS} ORDER BY 1, 2 LIMIT 1000")
FORGET_OTHER_QUEUES: Final = sql(f"DELETE FROM {_OF_RECEIVERS} AND queue_id <> $queue_id")
OF_OWNERS: Final = sql(
    "SELECT consumer_name, name, value FROM receiver_state"
    " WHERE consumer_name IN ($owners) AND queue_id = $queue_id AND name IN ($names)"
)
READ_SHARED_TEXT: Final = (
    f"SELECT value FROM receiver_state WHERE consumer_name = '{SHARED_OWNER}' AND queue_id = %(queue_id)s"
    " AND name = %(name)s"
)
"""For a task's own connection."""
OF_OTHER_RECEIVERS: Final = sql(
    f"SELECT consumer_name, value FROM receiver_state WHERE consumer_name > '{SHARED_OWNER}' AND queue_id = $queue_id"
    " AND name = $name AND consumer_name NOT IN ($names) ORDER BY updated_at DESC LIMIT 100"
)
_PRIVILEGES: Final = sql(
    "SELECT PRIVILEGES FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE()"
    " AND TABLE_NAME = 'receiver_state' AND COLUMN_NAME = 'value'"
)


class Note(NamedTuple):
    name: str
    value: str
    updated_at: datetime


async def read_with_prefix(lane: Lane | LanePool, scope: Mapping[str, str], prefix: str, most: int) -> list[Note]:
    """Return up to `most` values whose names begin with `prefix`. Raises NotCommitted. Safe to cancel."""
    rows = await RowReader(lane, scope, CALL_TIMEOUT_S).fetch(_NAMED_LIKE, pattern=f"{prefix}%", most=most)
    return [Note(*row) for row in rows]


async def read(transaction: Transaction, scope: Mapping[str, str], name: str, *, lock: bool = False) -> str | None:
    """`lock` cannot lock a row that does not exist; `setdefault` can."""
    row = await transaction.fetch_one(_LOCK if lock else _READ, {**scope, "name": name})
    return None if row is None else str(row[0])


async def read_after_writer(transaction: Transaction, scope: Mapping[str, str], name: str) -> str | None:
    """Like `read`, but wait for a transaction that has locked the value. Such readers do not wait for each other."""
    row = await transaction.fetch_one(_READ_AFTER_WRITER, {**scope, "name": name})
    return None if row is None else str(row[0])


async def write(transaction: Transaction, scope: Mapping[str, str], name: str, value: str) -> None:
    await transaction.execute(_WRITE, {**scope, "name": name, "value": value})


def witness_of(scope: Mapping[str, str], name: str) -> BoundStatement:
    """Return the query that waits for a value's writer, and tells by its time which transaction has written it."""
    return _WAIT_FOR_WRITE, {**scope, "name": name}


async def setdefault(transaction: Transaction, scope: Mapping[str, str], name: str, value: str) -> str:
    """Create a value unless it exists. Return the stored one, whose row is now locked."""
    await transaction.execute(_INSERT_IF_MISSING, {**scope, "name": name, "value": value})
    stored = await read(transaction, scope, name)
    assert stored is not None
    return stored


async def pruned_until(transaction: Transaction, scope: Mapping[str, str]) -> datetime | None:
    """Return the time up to which events were deleted from the inbox on purpose, or None.

    It is compared with an event's `occurred_at`. Both are by Orbit's clock, so this database's clock does not matter.
    """
    text = await read(transaction, scope, _PRUNED_UNTIL)
    return parse_time(text, _PRUNED_UNTIL) if text else None


async def advance_pruned_until(transaction: Transaction, scope: Mapping[str, str], until: datetime) -> None:
    for name in (_PRUNED_UNTIL, TASKS_PRUNED_UNTIL):
        await move_forward(transaction, scope, name, until)


async def removed_until(transaction: Transaction, scope: Mapping[str, str]) -> datetime | None:
    """Return the time up to which Orbit had deleted its tasks when retention last deleted rows here, or None."""
    text = await read(transaction, scope, _REMOVED_UNTIL)
    return parse_time(text, _REMOVED_UNTIL) if text else None


async def advance_removed_until(transaction: Transaction, scope: Mapping[str, str], until: datetime) -> None:
    await move_forward(transaction, scope, _REMOVED_UNTIL, until)


async def move_forward(transaction: Transaction, scope: Mapping[str, str], name: str, until: datetime) -> None:
    stored = await setdefault(transaction, scope, name, format_time(until))
    if not stored or parse_time(stored, name) < until:
        await write(transaction, scope, name, format_time(until))


async def create_turn(transaction: Transaction, receiver_name: str) -> None:
    """Create the row of a receiver's turn, without waiting for a call that has it.

    A call would create it too. But until that commits, it cannot share it, and if it fails, the others deadlock.
    """
    if await read(transaction, _WHOLE_DATABASE, name := turn_row(receiver_name)) is None:
        await setdefault(transaction, _WHOLE_DATABASE, name, "")


async def read_embedded_queue(transaction: Transaction) -> str | None:
    return await read(transaction, _WHOLE_DATABASE, _EMBEDDED_QUEUE) or None


async def write_embedded_queue(transaction: Transaction, queue_id: str | None) -> None:
    await write(transaction, _WHOLE_DATABASE, _EMBEDDED_QUEUE, queue_id or "")


async def is_readable(transaction: Transaction) -> bool:
    """Whether the table is there for this account. The start has checked that, but a restore can take it away."""
    row = await transaction.fetch_one(_PRIVILEGES)
    return row is not None and "SELECT" in row[0].upper().split(",")

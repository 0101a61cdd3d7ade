"""Named values in `receiver_state`. A `scope` has `consumer_name` and `queue_id`.

The calls run in the caller's transaction, so a value commits together with the rows that it describes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.checks.tables import judge_shape, read_tables
from orbit.mysql.statement import Statement
from receiver.inbox.schema import STATE_SHAPE

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

CALL_S: Final = 10.0

_KEY: Final = ("consumer_name", "queue_id", "name")
_SELECT: Final = "SELECT value FROM receiver_state WHERE consumer_name = %s AND queue_id = %s AND name = %s"
_READ: Final = Statement(_SELECT, _KEY)
_LOCK: Final = Statement(f"{_SELECT} FOR UPDATE", _KEY)
_INSERT: Final = (
    "INSERT INTO receiver_state (consumer_name, queue_id, name, value, updated_at)"
    " VALUES (%s, %s, %s, %s, UTC_TIMESTAMP(6)) AS new ON DUPLICATE KEY UPDATE"
)
_WRITE: Final = Statement(f"{_INSERT} value = new.value, updated_at = new.updated_at", (*_KEY, "value"))
_KEEP: Final = Statement(f"{_INSERT} value = receiver_state.value", (*_KEY, "value"))
_PRIVILEGES: Final = Statement(
    "SELECT PRIVILEGES FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE()"
    " AND TABLE_NAME = 'receiver_state' AND COLUMN_NAME = 'value'"
)


async def read(transaction: Transaction, scope: Mapping[str, str], name: str, *, lock: bool = False) -> str | None:
    """Return a value, or None. `lock` only locks a row that exists; see `setdefault`."""
    row = await transaction.fetch_one(_LOCK if lock else _READ, {**scope, "name": name})
    return None if row is None else str(row[0])


async def write(transaction: Transaction, scope: Mapping[str, str], name: str, value: str) -> None:
    """Create or replace a value."""
    await transaction.execute(_WRITE, {**scope, "name": name, "value": value})


async def setdefault(transaction: Transaction, scope: Mapping[str, str], name: str, value: str) -> str:
    """Create a value unless it exists. Return the stored one, whose row is now locked."""
    await transaction.execute(_KEEP, {**scope, "name": name, "value": value})
    stored = await read(transaction, scope, name)
    assert stored is not None
    return stored


async def usable(lane: Lane | LanePool) -> str | None:
    """Return why this account cannot read and write the table, or None. Raises NotCommitted. Safe to cancel."""
    return await lane.read(obstacle, budget_s=CALL_S)


async def obstacle(transaction: Transaction) -> str | None:
    """Return what `usable` returns, within a transaction."""
    row = await transaction.fetch_one(_PRIVILEGES)
    if row is None:
        return "the table receiver_state is missing, or the account has no privilege on it"
    if lacking := {"SELECT", "INSERT", "UPDATE"} - set(row[0].upper().split(",")):
        return f"the account lacks {', '.join(sorted(lacking))} on receiver_state"
    found = judge_shape(STATE_SHAPE, await read_tables(transaction, STATE_SHAPE))
    return "; ".join(map(str, found.breaking)) or None

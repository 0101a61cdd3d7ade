"""Read what the outbox says about the keys of some tasks; `receiver.core.setup.lost_orders` decides with that."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from receiver.core.records.access import pyformat_sql, sql
from receiver.core.records.outbox.states import OTHER_ARGUMENTS, RowState, is_derived

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit.mysql.transaction import BoundStatement, Transaction

_OF_KEYS: Final = "FROM receiver_outbox FORCE INDEX (PRIMARY) WHERE queue_id IN (%(queue_id)s, '') AND operation_key"
_COLUMNS: Final = "operation_key, state, reason, task_id, row_id"
_ANY_CHANGED: Final = (
    "SELECT 1 FROM receiver_outbox FORCE INDEX (by_state)"
    f" WHERE state IN ('{RowState.REFUSED}', '{RowState.DISCARDED}') AND reason = '{OTHER_ARGUMENTS}'"
    " AND queue_id IN (%(queue_id)s, '')"
)
ROWS_TEXT: Final = f"SELECT {_COLUMNS} {_OF_KEYS} = %(key)s"
ANY_CHANGED_TEXT: Final = f"{_ANY_CHANGED} LIMIT 1"
"""These two are for a task's own connection."""
_ROWS: Final = pyformat_sql(f"SELECT {_COLUMNS} {_OF_KEYS} IN (%(keys)s)")
_ANY_CHANGED_UNLESS_ALL_HAVE_ROWS: Final = pyformat_sql(
    f"{_ANY_CHANGED} AND (SELECT COUNT(DISTINCT operation_key) {_OF_KEYS} IN (%(keys)s)) < %(count)s LIMIT 1"
)
"""This only searches if one of the keys has no row, which is rare outside of a replay."""
EARLIER_RERUN: Final = sql(
    f"SELECT 1 FROM receiver_outbox FORCE INDEX (by_state) WHERE state = '{RowState.REFUSED}'"
    " AND queue_id = $queue_id AND reason > $first AND reason < $own LIMIT 1"
)
"""The reason of a rerun ends with its task's id, and those sort by time."""


class KeyRow(NamedTuple):
    state: str
    reason: str | None
    task_id: str | None
    row_id: str | None


class KeyRows(NamedTuple):
    """A key has two rows if it was written both with the queue's id and without.

    `has_changed_task` says that a task is set aside for its other arguments. It is only read if a derived key has no
    row.
    """

    by_key: dict[str, list[KeyRow]]
    has_changed_task: bool


def query_key_rows(queue_id: str, keys: Iterable[str | None]) -> list[BoundStatement]:
    """Return the queries for `parse_key_rows`, or none."""
    all_keys = sorted({key for key in keys if key is not None})
    queries: list[BoundStatement] = [(_ROWS, {"queue_id": queue_id, "keys": all_keys})] if all_keys else []
    if derived_keys := list(filter(is_derived, all_keys)):
        parameters: dict[str, Any] = {"queue_id": queue_id, "keys": derived_keys, "count": len(derived_keys)}
        queries.append((_ANY_CHANGED_UNLESS_ALL_HAVE_ROWS, parameters))
    return queries


def parse_key_rows(rows: Iterable[Sequence[Any]] = (), changed: Sequence[object] = ()) -> KeyRows:
    """Take the rows that each query has returned."""
    by_key: dict[str, list[KeyRow]] = {}
    for key, *columns in rows:
        by_key.setdefault(key, []).append(KeyRow(*columns))
    return KeyRows(by_key, bool(changed))


async def read_states(transaction: Transaction, queue_id: str, keys: Sequence[str]) -> dict[str, str]:
    rows = await transaction.fetch(_ROWS, {"queue_id": queue_id, "keys": keys})
    return {key: row_state for key, row_state, *_ in rows}

"""The rows of `receiver_state` that have the highest result of a task and its manual retries; see `inbox.retries`.

A transaction that stores such a result writes the row after the views, and before it calls the handler. So the row's
lock also puts the calls for one family in order, in all processes. Retention deletes the row after its result.

The rows have no `consumer_name`, so that queries for the values of receivers need not read them. The receiver's name is
part of `name` instead.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import Final

from orbit.mysql.rows import RepeatedRow
from receiver.core.records.access import sql
from receiver.core.records.state import SHARED_OWNER

_OF_QUEUE: Final = f"consumer_name = '{SHARED_OWNER}' AND queue_id = $queue_id"
_SELECT: Final = f"SELECT name, value FROM receiver_state WHERE {_OF_QUEUE}"

RAISE_MANY: Final = RepeatedRow(
    sql(
        "INSERT INTO receiver_state (consumer_name, queue_id, name, value, updated_at)"
        f" VALUES ('{SHARED_OWNER}', $queue_id, $name, $value, UTC_TIMESTAMP(6)) AS new"
        " ON DUPLICATE KEY UPDATE value = GREATEST(receiver_state.value, new.value), updated_at = new.updated_at"
    )
)
"""Lock or create rows, which must be in the order of their names. Each keeps the higher of the two values."""
READ: Final = sql(f"{_SELECT} AND name IN ($names) LOCK IN SHARE MODE")
"""The lock waits for a COMMIT under an earlier name of the receiver that may still be in progress."""
PAGE: Final = sql(f"{_SELECT} AND name > $after AND name < $before ORDER BY name LIMIT $most")
DELETE: Final = sql(f"DELETE FROM receiver_state WHERE {_OF_QUEUE} AND name = $name AND value = $value")


def row_name(consumer_name: str, first_task_id: str) -> str:
    return f"family:{consumer_name}:{first_task_id}"


def name_range(consumer_name: str) -> dict[str, str]:
    """Return the parameters of PAGE that cover all rows of a receiver's name. An id is hexadecimal."""
    return {"after": row_name(consumer_name, ""), "before": row_name(consumer_name, "g")}

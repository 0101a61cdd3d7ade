"""The operation keys and labels of tasks.

A task that an older node has written has neither in its row. Its key is in the receipt of its submission.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec
from sqlalchemy import literal_column, select, union

from orbit.mysql.statement import Statement, same
from orbit.server.records.tables import operations, tasks

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

ORIGIN: Final = Statement(
    f"""
    WITH RECURSIVE earlier (task_id, retry_of, operation_key, labels, depth) AS (
        SELECT task_id, retry_of, operation_key, labels, 0 FROM {tasks} WHERE task_id = %s
        UNION ALL
        SELECT t.task_id, t.retry_of, t.operation_key, t.labels, e.depth + 1
        FROM earlier AS e JOIN {tasks} AS t FORCE INDEX (PRIMARY) ON t.task_id = e.retry_of
        WHERE e.operation_key IS NULL AND e.depth < 100
    )
    SELECT COALESCE(e.operation_key, o.operation_key), e.labels
    FROM earlier AS e LEFT JOIN {operations} AS o FORCE INDEX (ix_operations_resource)
        ON o.resource_id = e.task_id AND o.kind = 'tasks.submit'
    ORDER BY e.depth DESC LIMIT 1
    """,
    ("task_id",),
)
"""Follow manual retries back to the first task that has a key, in its row or in its receipt. Locks nothing."""

WITH_KEY: Final = union(
    select(tasks.c.task_id).where(same(tasks, "operation_key")),
    select(operations.c.resource_id).where(
        same(operations, "namespace_id", "application_id", "operation_key"),
        operations.c.kind == literal_column("'tasks.submit'"),
    ),
).subquery("keyed")
"""The ids of the tasks with a key. The query that joins them must check whose they are."""


async def missing_columns(tx: Transaction, task: dict[str, Any]) -> dict[str, Any]:
    """Return the key and the labels of a task whose row lacks them, if they can still be found. Safe to cancel."""
    if task["operation_key"] is not None:
        return {}
    found = await tx.fetch_one(ORIGIN, {"task_id": task["task_id"]})
    return {} if found is None or found[0] is None else {"operation_key": found[0], "labels": found[1]}


def labels_of(task: dict[str, Any]) -> dict[str, str]:
    """Return the labels in a task's row."""
    return {} if task["labels"] is None else msgspec.json.decode(task["labels"], type=dict[str, str])

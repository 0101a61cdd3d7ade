"""Find the task with which a series of manual retries began."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.statement import Statement
from orbit.server.records.tables import tasks

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

EARLIER: Final = Statement(
    f"""
    WITH RECURSIVE earlier (retry_of, depth) AS (
        SELECT retry_of, 1 FROM {tasks} WHERE task_id = %s
        UNION ALL
        SELECT t.retry_of, e.depth + 1
        FROM earlier AS e JOIN {tasks} AS t FORCE INDEX (PRIMARY) ON t.task_id = e.retry_of
        WHERE e.depth < 100
    )
    SELECT retry_of FROM earlier ORDER BY depth
    """,
    ("task_id",),
)
"""Follow retries back, for fewer steps than MySQL allows a recursion. The last row is NULL at the first task."""


async def find_first_task(tx: Transaction, retry_of: str) -> str | None:
    """Return the id of the first task before `retry_of`, or None if that is no retry. Locks nothing. Safe to cancel."""
    first = None
    while rows := await tx.fetch(EARLIER, {"task_id": first or retry_of}):
        for (earlier,) in rows:
            if earlier is None:
                return first
            first = earlier
    return first  # this task has been removed, but its retry still names it

"""Count the tasks of a queue that a worker could take now, for each kind. It only reads an index."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.statement import Statement
from orbit.protocol.http.due import COUNTED, DueCount, DueTasks
from orbit.server.decide.dispatch import PRIORITY_MAX
from orbit.server.records.schedules import CLOCK
from orbit.server.records.tables import tasks

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

_KINDS_MOST: Final = 1000
_KIND: Final = ("handler", "handler_version", "payload_version")
_WAITING: Final = f"FROM {tasks} FORCE INDEX (ix_tasks_dispatch) WHERE queue_id = %s AND state = 'WAITING'"
_OF_KIND: Final = f"{_WAITING} AND handler = %s AND handler_version = %s AND payload_version = %s"

KINDS: Final = Statement(
    f"SELECT /*+ MAX_EXECUTION_TIME(2000) */ DISTINCT queue_id, state, {', '.join(_KIND)}"
    f" {_WAITING} LIMIT {_KINDS_MOST}",
    ("queue_id",),
)
# With constants for all columns before the time, MySQL skips the delayed tasks. It cannot for those with a key.
COUNT: Final = Statement(
    f"""
    SELECT /*+ MAX_EXECUTION_TIME(2000) */ COUNT(*) FROM (
        (
            SELECT available_at {_OF_KIND} AND concurrency_key IS NULL
                AND priority IN ({", ".join(map(str, range(PRIORITY_MAX + 1)))}) AND available_at <= %s
            LIMIT {COUNTED}
        )
        UNION ALL (SELECT available_at {_OF_KIND} AND concurrency_key IS NOT NULL LIMIT {COUNTED})
    ) AS found WHERE available_at <= %s
    """,
    ("queue_id", *_KIND, "now") * 2,
)


async def count(tx: Transaction, queue_id: str) -> DueTasks:
    """Count with one statement for each kind that has waiting tasks."""
    ((now,),) = await tx.fetch(CLOCK)
    kinds = []
    for _queue_id, _state, *values in await tx.fetch(KINDS, {"queue_id": queue_id}):
        kind = dict(zip(_KIND, values, strict=True))
        ((number,),) = await tx.fetch(COUNT, {"queue_id": queue_id, "now": now, **kind})
        if number:
            kinds.append(DueCount(**kind, count=min(number, COUNTED)))
    return DueTasks(kinds=kinds)

"""Tell joins of a task whose result a person has discarded. It has no view, so they would wait for it for ever."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from receiver.outbox.successors import RESULT_DISCARDED
from receiver.records.access import sql

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

_ROWS_MOST: Final = 1000
"""So many of the tasks that wait for it are checked at once. Any others are checked at their usual times."""

_MARK: Final = sql(
    "UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET reason = $reason"
    " WHERE operation_key = $key AND queue_id IN ($queue_id, '') AND state = 'submitted' AND task_id = $task_id"
)
_WAITING: Final = sql(
    "SELECT j.operation_key FROM receiver_members AS m FORCE INDEX (by_member)"
    " STRAIGHT_JOIN receiver_joins AS j FORCE INDEX (PRIMARY) ON j.join_id = m.join_id"
    " WHERE m.member_id = $key AND j.state IN ('waiting', 'held') AND LEFT(j.join_id, 6) = 'after ' LIMIT $most"
)
_CHECK_NOW: Final = sql(
    "UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET due_at = LEAST(due_at, UTC_TIMESTAMP(6))"
    " WHERE operation_key IN ($keys) AND queue_id IN ($queue_id, '') AND state = 'blocked'"
)


async def mark(tx: Transaction, *, key: str, task_id: str, queue_id: str) -> None:
    """Note the discard in the task's row of the outbox, where checks find it. Safe to cancel and to repeat."""
    await tx.execute(_MARK, {"key": key, "task_id": task_id, "queue_id": queue_id, "reason": RESULT_DISCARDED})


async def hurry(tx: Transaction, *, key: str, queue_id: str) -> None:
    """Have the tasks that wait for a key checked now. Safe to cancel and to repeat."""
    if keys := [waiting for (waiting,) in await tx.fetch(_WAITING, {"key": key, "most": _ROWS_MOST})]:
        await tx.execute(_CHECK_NOW, {"keys": keys, "queue_id": queue_id})

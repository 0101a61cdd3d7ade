"""Tell joins of a task whose result a person has discarded. It has no view, so they would wait for it for ever."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from receiver.records.joins import lookups
from receiver.records.outbox import transitions
from receiver.records.outbox.successors import RESULT_DISCARDED

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

_ROWS_MOST: Final = 1000
"""So many of the tasks that wait for it are checked at once. Any others are checked at their usual times."""


async def mark(tx: Transaction, *, key: str, task_id: str, queue_id: str) -> None:
    """Note the discard in the task's row of the outbox, where checks find it. Safe to cancel and to repeat."""
    values = {"key": key, "task_id": task_id, "queue_id": queue_id, "reason": RESULT_DISCARDED}
    await tx.execute(transitions.NOTE_RESULT_DISCARDED, values)


async def hurry(tx: Transaction, *, key: str, queue_id: str) -> None:
    """Have the tasks that wait for a key checked now. Safe to cancel and to repeat."""
    if keys := [waiting for (waiting,) in await tx.fetch(lookups.KEYS_WAITING_FOR, {"key": key, "most": _ROWS_MOST})]:
        await tx.execute(transitions.CHECK_NOW, {"keys": keys, "queue_id": queue_id})

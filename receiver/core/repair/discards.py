"""Discard quarantined events, and tell those that wait for them: Celery, and the tasks with `after`.

The functions raise NotCommitted and CommitUnconfirmed, and are safe to cancel and to repeat.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from orbit.protocol.errors import InvalidJSON, InvalidValue
from receiver.core.quarantine.rows import CALL_S
from receiver.core.records.access import if_migrated
from receiver.exactly_once.giving_up import give_up
from receiver.flows import repairs

if TYPE_CHECKING:
    from receiver.core.quarantine.rows import Quarantine


async def discard_events(quarantine: Quarantine, *delivery_ids: str) -> None:
    """Mark events as not needed, and withdraw their retry requests."""
    if not delivery_ids:
        return
    # These come first, because each may need a notice to Celery in the transaction that discards it.
    async for delivery_id, event in quarantine.open_hand_backs(delivery_ids):
        with suppress(InvalidJSON, InvalidValue):  # a malformed message gets no notice
            await give_up(quarantine, delivery_id, event)
    await quarantine.lane.run(partial(quarantine.mark_discarded, delivery_ids=delivery_ids), budget_s=CALL_S)
    for entry in await quarantine.find_unstored(delivery_ids):
        if entry.key and entry.task_id:
            await _notify_waiting_tasks(quarantine, entry.key, entry.task_id)


async def _notify_waiting_tasks(quarantine: Quarantine, key: str, task_id: str) -> None:
    """Mark the task's result as discarded, and have the tasks that wait for its key checked soon.

    Each of the two has its own transaction, because the database or the account may lack its tables.
    """
    lane, queue_id = quarantine.lane, quarantine.queue_id
    mark = partial(repairs.note_discarded_result, key=key, task_id=task_id, queue_id=queue_id)
    await if_migrated(lane.run(mark, budget_s=CALL_S))
    await if_migrated(lane.run(partial(repairs.make_checks_due, key=key, queue_id=queue_id), budget_s=CALL_S))

"""Discard quarantined events, and tell those that wait for them: Celery, and the tasks with `after`.

The functions raise NotCommitted and CommitUnconfirmed, and are safe to cancel and to repeat.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from orbit.protocol.errors import InvalidJSON, InvalidValue
from receiver.flows import repairs
from receiver.outbox.poll_timer import note_write
from receiver.quarantine.rows import CALL_S
from receiver.records.access import if_migrated
from receiver.repair.notice import failure_notice_row, notice_insert_statement

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.event import Event
    from receiver.quarantine.rows import Quarantine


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


async def give_up(
    quarantine: Quarantine, delivery_id: str, event: Event, outcome: Mapping[str, object] | None = None
) -> None:
    """Discard an event. In the same transaction, write the task that reports this to Celery, if it needs one.

    `outcome` describes the exception of a body that has failed for the last time. It is None for an operator's discard.
    """
    notice = failure_notice_row(event, outcome)

    async def work(tx: Transaction) -> None:
        await quarantine.mark_discarded(tx, [delivery_id])
        if notice is not None:
            await tx.execute(notice_insert_statement(notice), notice)

    await quarantine.lane.run(work, budget_s=CALL_S)
    note_write()


async def _notify_waiting_tasks(quarantine: Quarantine, key: str, task_id: str) -> None:
    """Mark the task's result as discarded, and have the tasks that wait for its key checked soon.

    Each of the two has its own transaction, because the database or the account may lack its tables.
    """
    lane, queue_id = quarantine.lane, quarantine.queue_id
    mark = partial(repairs.note_discarded_result, key=key, task_id=task_id, queue_id=queue_id)
    await if_migrated(lane.run(mark, budget_s=CALL_S))
    await if_migrated(lane.run(partial(repairs.make_checks_due, key=key, queue_id=queue_id), budget_s=CALL_S))

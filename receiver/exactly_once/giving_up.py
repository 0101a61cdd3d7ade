"""Discard the event of a body that will never commit."""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.core.quarantine.rows import CALL_S
from receiver.exactly_once.notice import failure_notice_row, notice_insert_statement
from receiver.outbox.poll_timer import note_write

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.event import Event
    from receiver.core.quarantine.rows import Quarantine
    from receiver.core.restore.fence import Fence


async def give_up(
    quarantine: Quarantine, fence: Fence, delivery_id: str, event: Event, outcome: Mapping[str, object] | None = None
) -> None:
    """Discard an event. In the same transaction, write the task that reports this to Celery, if it needs one.

    `outcome` describes the exception of a body that has failed for the last time. It is None for an operator's discard.
    Raises NotCommitted, also during a restore, CommitUnconfirmed, and InvalidRequest if the report needs Celery and
    that is not installed. Safe to cancel and to repeat.
    """
    notice = failure_notice_row(event, outcome)

    async def work(tx: Transaction) -> None:
        await quarantine.mark_discarded(tx, [delivery_id], fence.require)
        if notice is not None:
            await tx.execute(notice_insert_statement(notice), notice)

    await quarantine.lane.run(work, budget_s=CALL_S)
    note_write()

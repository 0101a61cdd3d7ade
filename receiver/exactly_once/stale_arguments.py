"""Stop a task for a review if a replay has found that its arguments may name another row by now.

The rule is the one that holds such a task's result; see `receiver.core.setup.lost_orders`. That would be too late here,
because the function writes its rows before there is a result.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.protocol.receipts import RERUN_LABEL
from orbit.sdk.runner.review import NeedsReview
from receiver.app.once import LOST_SUCCESS
from receiver.core.records.outbox.earlier_tasks import CHANGED_SPAN_TEXT, REASONS_TEXT, ChangedSpan
from receiver.core.records.outbox.states import OTHER_ARGUMENTS, is_derived
from receiver.core.setup.lost_orders import may_follow

if TYPE_CHECKING:
    from receiver.exactly_once.transaction import TaskTransaction
    from receiver.receipts.runs import Run


class StaleArguments(NeedsReview):
    """`receiver.core.observe.causes` explains it by this name."""

    place = "its start, after a replay,"


def stop_if_stale(tx: TaskTransaction, run: Run) -> None:
    """Raises StaleArguments, unless an operator has asked for this run. A replay makes its own check."""
    context = run.attempt.context
    if context.retry_of is not None or RERUN_LABEL in context.labels or LOST_SUCCESS.get() is not None:
        return
    if not is_derived(context.key or ""):
        return
    row = {"key": context.key, "queue_id": run.attempt.queue_id}
    if reasons := tx.connection.exec_driver_sql(REASONS_TEXT, row).scalars().all():
        is_stale = OTHER_ARGUMENTS in reasons
    else:
        span = ChangedSpan(*tx.connection.exec_driver_sql(CHANGED_SPAN_TEXT, row).one())
        is_stale = bool(span.first_task_id) and may_follow(context.task_id, span)
    if is_stale:
        raise run.attempt.record_stop(StaleArguments)

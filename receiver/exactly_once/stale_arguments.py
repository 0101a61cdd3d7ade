"""Stop a task for a review if its arguments may name another row by now, because of a restore.

The rule is the one that holds such a task's result; see `receiver.core.setup.lost_orders`. That would be too late here,
because the function writes its rows before there is a result.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.protocol.receipts import RERUN_LABEL
from orbit.sdk.runner.review import NeedsReview
from receiver.app.once import LOST_SUCCESS
from receiver.core.inbox.outcome import Premature
from receiver.core.records.outbox.key_rows import ANY_CHANGED_TEXT, ROWS_TEXT, parse_key_rows
from receiver.core.records.outbox.states import is_derived
from receiver.core.records.state import READ_SHARED_TEXT
from receiver.core.setup import senders
from receiver.core.setup.lost_orders import CAUSE_MISSING, find_doubt

if TYPE_CHECKING:
    from orbit.sdk.runner.outcome import Crashed, Failed
    from receiver.exactly_once.transaction import TaskTransaction
    from receiver.receipts.runs import Run


class StaleArguments(NeedsReview):
    """`receiver.core.observe.causes` explains it by this name."""

    place = "its start, after a replay,"


class RowNotBack(StaleArguments):
    """The task's row comes back with an earlier result, which may be on its way. So all attempts are used first."""

    def outcome(self, *, effect_uncertain: bool) -> Crashed | Failed:
        return super().outcome(effect_uncertain=False)


def stop_if_stale(tx: TaskTransaction, run: Run) -> None:
    """Raises StaleArguments, unless an operator has asked for this run. A replay makes its own check."""
    context = run.attempt.context
    if context.retry_of is not None or RERUN_LABEL in context.labels or LOST_SUCCESS.get() is not None:
        return
    if context.outbox_row is None and not is_derived(context.key or ""):
        return
    values = {"key": context.key, "queue_id": run.attempt.queue_id}
    rows = tx.connection.exec_driver_sql(ROWS_TEXT, values).all()
    changed = [] if rows else tx.connection.exec_driver_sql(ANY_CHANGED_TEXT, values).all()
    own = senders.subscription_ids_in(
        tx.connection.exec_driver_sql(READ_SHARED_TEXT, values | {"name": senders.NOTE}).scalar()
    )
    doubt = find_doubt(context, parse_key_rows(rows, changed), own)
    if doubt is not None and not isinstance(doubt, Premature):
        raise run.attempt.record_stop(RowNotBack if str(doubt) == CAUSE_MISSING else StaleArguments)

"""Records whether the callbacks that follow the COMMIT of a call of `once` have finished.

They only exist in the memory of the attempt that has called the function, and a later attempt skips that call. So a row
beside the receipt commits with it, and has one of these values:

- UNFINISHED: a callback has raised an exception, or its attempt has ended first. They may have done any part of their
  work, so the next attempt stops for a review.
- A task's id: that task has stopped for this review. Only an operator's retry can follow it, so any other task goes on.
- FINISHED.

The values are stored, so they may never change.
"""

from __future__ import annotations

from logging import getLogger
from typing import TYPE_CHECKING, Final

from orbit.sdk.runner.current import reraising_interruption
from receiver.receipts.records import receipts

if TYPE_CHECKING:
    from receiver.receipts.runs import Run
    from receiver.receipts.transaction import Transaction

UNFINISHED: Final = "unfinished"
FINISHED: Final = "finished"

_standard_log: Final = getLogger("receiver.once")


class CallbackRecord:
    """The row for the receipt with this `step`."""

    def __init__(self, run: Run, transaction: Transaction, step: str) -> None:
        self._run, self._transaction = run, transaction
        self._row = run.columns | {"step": receipts.callbacks_step_of(step)}

    @property
    def is_open_in_cache(self) -> bool:
        """The cache gets these rows before any receipt, so it has the row of each receipt that it has."""
        return self._run.receipt_cache.value_of(self._row["step"]) not in {None, FINISHED}

    def insert(self) -> None:
        """Call it in the receipt's transaction."""
        self._transaction.execute(receipts.INSERT, self._row | {"value": UNFINISHED})

    def needs_review(self, value: str) -> bool:
        return value in {UNFINISHED, self._run.context.task_id}

    def finish(self) -> None:
        self._commit(FINISHED)

    def stop_for_review(self, function_name: str) -> BaseException:
        _standard_log.error(
            "once: %s has committed in an earlier attempt, but its on_commit callbacks have not finished, so the task"
            " needs a review. Do what they have left undone, and retry the task, which then goes on without them. If a"
            " callback may be lost, give it robust=True",
            function_name,
        )
        stop = self._run.stop_for_review(f"{function_name} with unfinished on_commit callbacks,")
        self._commit(self._run.context.task_id)
        return stop

    @reraising_interruption()
    def _commit(self, value: str) -> None:
        """An error of the database is ignored, because an unchanged row can only cause a needless review."""
        is_clean = False
        try:
            self._transaction.begin()
            self._transaction.execute(receipts.SET_CALLBACKS, self._row | {"value": value})
            self._transaction.commit()
            is_clean = True
        except Exception as error:
            if self._transaction.errno_of(error) is None:
                raise
        finally:
            self._transaction.roll_back(reconnect=not is_clean)

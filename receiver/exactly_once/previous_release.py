"""Keeps the processes of 0.14.0 from running a task again that a newer worker has committed.

If that worker dies before its report, one of 0.14.0 can get the next attempt. It hands the payload back, and a receiver
of 0.14.0 calls the function without looking for a receipt. But that worker does look for a revocation, so one commits
with the task's rows, and the task then waits for a review. Newer workers ignore it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.outbox.records.revocations import MARK_COMMITTED, committed_parameters, make_target

if TYPE_CHECKING:
    from receiver.exactly_once.transaction import TaskTransaction
    from receiver.receipts.runs import Run


def mark_as_committed(tx: TaskTransaction, run: Run) -> None:
    if run.celery_id is None:
        parameters = committed_parameters(make_target("key", run.task_key or ""), run.attempt.queue_id, reach_s=0)
    else:
        from celery.worker.state import REVOKE_EXPIRES

        parameters = committed_parameters(
            make_target("id", run.celery_id), run.attempt.queue_id, reach_s=REVOKE_EXPIRES
        )
    tx.connection.exec_driver_sql(MARK_COMMITTED, parameters)

"""Run a Celery task whose app does not use our result backend, and make the result that the worker reports to Orbit.

Celery itself then writes the state and sends the steps while the task runs. So nothing is collected, and the result is
normally just the task's return value.
"""

from __future__ import annotations

from collections.abc import Callable

from orbit.protocol import marker
from orbit.sdk.runner.handlers import TaskContext, Withdrawn
from receiver.app.encrypted import encrypt_result, encrypting_failures
from receiver.celery.messages import encrypted
from receiver.celery.tracer import receipts
from receiver.celery.tracer.run import NON_FINAL_CODES, continuation_fields
from receiver.flows.outcome import TaskOutcome, build_result


def run_without_collecting(work: Callable[[], object], context: TaskContext) -> object:
    """Call `work`, which runs the task, and return its value or raise its failure. Both are encrypted if the task is.

    After a crash, a retry can be reported as a success to avoid a needless review; see `continuation_fields`.
    """
    try:
        return _run_encrypted(work, context.task_id) if encrypted.is_encrypted_run() else work()
    except Withdrawn as stop:
        # This is limited to tasks that have called `once`. Any other task gets its review.
        needs_success = (context.effect_uncertain and receipts.has_used_once()) or receipts.has_committed_exactly_once()
        if needs_success and stop.code in NON_FINAL_CODES:
            # The outcome is empty, because the receiver has nothing to write for Celery. The fields mark the result as
            # `continued`, so that the receiver does not take it for the task's real success.
            return build_result(TaskOutcome(), context.task_id, **continuation_fields(stop))
        raise


def _run_encrypted(work: Callable[[], object], task_id: str) -> object:
    with encrypting_failures(task_id):
        value = work()
    return value if marker.is_in_value(task_id, value) else encrypt_result(value, task_id)

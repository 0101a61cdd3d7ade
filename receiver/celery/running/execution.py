"""Run an ordinary Celery task with Celery's tracer and its time limits, and translate the outcome for Orbit.

Withdrawn ends a task without a success or a failure, because it was ignored, or because a new task goes on with its
work. WorkerFailure reports a failure. After any other exception, it is unknown whether the work was done.

If a task has failed, and Celery's settings for late acknowledgement ask for a requeue, we report the failure as
retryable, so that Orbit may make another attempt.
"""

from __future__ import annotations

import os
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn

from celery import states
from celery.app import trace
from celery.exceptions import Reject, Retry, SoftTimeLimitExceeded, TimeLimitExceeded

from orbit.runtime.logs import get_logger
from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from orbit.sdk.runner.current import GaveWay
from orbit.sdk.runner.handlers import Withdrawn, WorkerFailure
from orbit.sdk.runner.processes.limits import TimeLimitReached, time_limits
from receiver.app.retries import DeclaredFailure
from receiver.celery import failures
from receiver.celery.messages import first_sent, steps
from receiver.celery.messages.conversion import (
    build_submission,
    concurrency_key_of,
    with_link_ids,
)
from receiver.celery.other_backends import plain_results
from receiver.celery.sending import collecting
from receiver.celery.sending.writing import build_rows, defer_successors, write
from receiver.celery.tracer import errbacks, receipts
from receiver.celery.tracer.run import IGNORED, REQUEUED, RETRIED, TracedRun, parse_time_limit

if TYPE_CHECKING:
    from orbit.sdk.runner.handlers import TaskContext

_REQUEUES_WITHOUT_PAUSE: Final = 10
"""A message that was requeued more often than this is delayed each further time, so that it cannot loop at full speed.
"""

_log: Final = get_logger(__name__)


class TaskExecution(TracedRun):
    def refuse_plain_outcome(self, context: TaskContext) -> None:
        """Raise WorkerFailure if the result backend would store the outcome in clear. Call it for an encrypted run."""
        if plain_results.would_store_outcome(self._task, self._request_dict):
            plain_results.remove_arguments(self._request_dict)
            self._refuse(plain_results.refusal([self._task.name]), context)

    def _refuse(self, error: InvalidConfiguration, context: TaskContext) -> NoReturn:
        _log.error("task not run", reason=str(error))
        self._fail_before_start(error, context)

    def _fail_before_start(self, error: Exception, context: TaskContext) -> NoReturn:
        key = context.key or context.task_id
        self._assign_link_ids(steps.lineage_of(self._message, key))
        with self._tracking_steps(key, context.task_id), self._propagating_first_sent(context.key):
            self._fail(error)
        raise self._translate_failure(states.FAILURE, error) from error

    def require_concurrency_key(self, context: TaskContext) -> None:
        """Send the message again if it lacks its concurrency key, as from a sender that only knows the task's name.

        Raises Withdrawn if the message is sent again, and WorkerFailure if the key cannot be computed.
        """
        celery, key = self._task.app, context.key or context.task_id
        if context.concurrency_key is not None:
            return
        try:
            if concurrency_key_of(celery, self._message) is None:
                return
        except InvalidRequest as error:
            self._fail_before_start(error, context)
        with self._tracking_steps(key, context.task_id), self._propagating_first_sent(context.key):
            self._send_again(steps.lineage_of(self._message, key), has_run=False)
        # The task's history shows a requeue without details as a pause for a worker's shutdown, so give a reason.
        reason = Reject("it was sent without its concurrency key", requeue=True)
        raise Withdrawn(REQUEUED, failures.failure_details(reason))

    def execute(self, context: TaskContext) -> object:
        """Run the task as a worker of Celery does, and return its value. Raises WorkerFailure and Withdrawn."""
        if self._tracer_error is not None:
            self._refuse(self._tracer_error, context)
        task, request, conf = self._task, self._request, self._task.app.conf
        soft_limit_s = parse_time_limit(request.time_limits[1] or task.soft_time_limit or conf.task_soft_time_limit)
        request.on_accepted(os.getpid(), time.monotonic())
        args = errbacks.restore_arguments(task, self._request_dict, request.args)
        key = context.key or context.task_id
        lineage = steps.lineage_of(self._message, key)
        tracking_steps = partial(self._tracking_steps, key, context.task_id)
        self._assign_link_ids(lineage)
        kwargs = receipts.begin_run(task, self._message, lineage, request.kwargs)
        try:
            with (
                tracking_steps(),
                self._propagating_first_sent(context.key),
                defer_successors(self._request_dict) as successors,
                time_limits(soft_limit_s, self._hard_limit_s, SoftTimeLimitExceeded),
            ):
                value, info, runtime, value_repr = trace.trace_task(task, request.id, args, kwargs, self._request_dict)
        except GaveWay:  # the worker is shutting down, and the task has stopped so that another worker can resume it
            if (collector := collecting.current_collector()) is not None:
                # A task that has caught GaveWay may have retried or replaced itself. Only the requeue may continue it.
                collector.sent, collector.members = [], []
            with tracking_steps(), self._propagating_first_sent(context.key):
                self._send_again(lineage)
            raise Withdrawn(REQUEUED) from None
        except TimeLimitReached as error:
            receipts.note_failure()
            with tracking_steps():  # it calls the errbacks
                self._time_out()
            exceeded = TimeLimitExceeded(self._hard_limit_s).with_traceback(error.__traceback__)
            if collecting.has_successor():  # with another backend, the limit has dropped it
                raise self._translate_failure(states.RETRY, exceeded) from None
            raise WorkerFailure(
                "TIME_LIMIT_EXCEEDED", self._should_requeue, failures.failure_details(exceeded)
            ) from None
        if not info:  # the tracer only returns a TraceInfo if the task has raised an exception
            request.on_success((False, value_repr, runtime))  # the first item means `failed`
            return value
        with tracking_steps():
            request.on_success((True, value, runtime))  # Celery's pool also reports a failure by this method
        # Celery's request has set `_should_requeue` in the call above, if it wants the message back in its queue.
        if info.state == states.REJECTED and self._should_requeue:
            with tracking_steps(), self._propagating_first_sent(context.key):
                self._send_again(lineage)
            raise Withdrawn(REQUEUED, failures.failure_details(info.retval))
        # A successor goes on with the work, as after `retry()` in `on_failure`. An operator's retry would double it.
        if info.state in {states.FAILURE, states.REJECTED} and (successors or collecting.has_successor()):
            raise self._translate_failure(states.RETRY, receipts.error_of_function() or info.retval)
        # `value` is Celery's ExceptionInfo now. It is `internal` if a hook or the result backend has raised the
        # exception, and not the task's function. If nothing then says whether the work was done, the exception itself
        # is raised, so that an operator decides.
        if info.state == states.FAILURE and value.internal:
            own_error = receipts.error_of_function()
            if own_error is not None and (not self._stores_result or self._has_outcome()):
                raise self._translate_failure(states.FAILURE, own_error)
            if collecting.collector_if_task_ended() is None:
                raise info.retval
        with tracking_steps():
            failure = self._translate_failure(info.state, info.retval)
        raise failure

    def _assign_link_ids(self, lineage: steps.Lineage) -> None:
        if collecting.current_collector() is not None:
            steps.freeze_nested_links(self._task.app, self._request_dict, lineage.link_id_seed)

    def _translate_failure(self, state: str, error: Any) -> WorkerFailure | Withdrawn:
        if state == states.IGNORED:
            return Withdrawn(IGNORED)
        if state == states.RETRY:
            cause = error.exc if isinstance(error, Retry) and isinstance(error.exc, Exception) else error
            return Withdrawn(RETRIED, failures.failure_details(cause))
        failure = DeclaredFailure(error, retryable=self._should_requeue)
        failure.details = failures.failure_details(error)
        if state == states.REJECTED and self._stores_result and not self._has_outcome():
            # Celery can drop a rejected message without storing a state, which would leave its task PENDING for ever.
            self._fail(error)
        return failure

    def _has_outcome(self) -> bool:
        """Whether the result backend has a final state for the task.

        A failure that the task has only stored with `update_state` does not count, because its chord was not told.
        """
        state, collector = self._stored_state(), collecting.current_collector()
        if state == states.FAILURE and collector is not None:
            return collector.has_failed
        return state in states.READY_STATES

    def _send_again(self, lineage: steps.Lineage, *, has_run: bool = True) -> None:
        """Requeue the message as a new task of Orbit, because one task only has a limited number of attempts.

        Without `has_run`, the task's function was not called, so this does not count as one of its requeues.
        """
        message, collector = self._message, collecting.current_collector()
        if lineage.link_id_seed != lineage.key:
            # This is a retry or a replacement. Its copy will have `lineage.key` as its seed, so a link that was added
            # here would get another id, and possibly that of a link of the first run.
            message = with_link_ids(self._task.app, message, lineage.link_id_seed, include_nested=collector is not None)
        requeue_count = message.get(steps.REQUEUES_FIELD, 0) + (1 if has_run else 0)
        first_sent_fields = first_sent.fields_for_new_message(message["headers"], self._request.id)
        submission = build_submission(
            self._task.app,
            message | {steps.REQUEUES_FIELD: requeue_count, **first_sent_fields, **lineage.as_message_fields()},
        )
        pause_s = failures.REQUEUE_PAUSE_S if requeue_count > _REQUEUES_WITHOUT_PAUSE else 0
        submission = submission._replace(options=submission.options | {"not_before": None, "delay_s": pause_s})
        if collector is None:
            write(submission)
        else:
            collector.add(submission, build_rows(submission), message["headers"])

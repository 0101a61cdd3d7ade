"""The base class that passes a stored message to Celery's own `Request` and tracer, and the codes of outcomes."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, ClassVar, Final

from billiard.einfo import ExceptionInfo
from celery import VERSION, signals
from celery.app import trace
from celery.app.task import Context
from celery.backends.base import DisabledBackend
from celery.exceptions import TimeLimitExceeded
from celery.utils.imports import symbol_by_name
from celery.utils.nodenames import default_nodename
from celery.worker.state import revoked

from orbit.protocol.json.values import new_id
from orbit.runtime.exceptions import class_name
from orbit.runtime.task_logs import rename_task
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.runner.handlers import Withdrawn, WorkerCancelled, WorkerFailure
from receiver.app.retries import TASK_RAISED
from receiver.celery.messages import envelope, first_sent, large, steps
from receiver.celery.messages.conversion import Message, to_kombu_message
from receiver.celery.tracer import aio_pool
from receiver.celery.tracer.receipts import FailureNotingTraceInfo, enforce_attempt_stops
from receiver.celery.tracer.task_proxy import TaskProxy

RETRIED: Final = "CELERY_RETRY"
IGNORED: Final = "CELERY_IGNORED"
REQUEUED: Final = "CELERY_REQUEUED"
NON_FINAL_CODES: Final = frozenset({RETRIED, IGNORED, REQUEUED})
"""The codes with which a task ends in Orbit if, for Celery, it has neither succeeded nor failed."""
CODES_KNOWN_TO_CELERY: Final = NON_FINAL_CODES | {
    TASK_RAISED,
    "EXPIRED",
    "TIME_LIMIT_EXCEEDED",
    "INVALID_PAYLOAD",
    large.MESSAGE_MISSING,
}
"""The error codes of the outcomes that Celery has already seen. All others need an announcement."""

COMMITTED: Final = "committed"
"""Releases up to 0.14.0 have set this field of an announced outcome if its state and next steps were committed."""


class TracedRun:
    """One run of a message. Raises WorkerFailure if Celery refuses it, as for its content type."""

    hostname: ClassVar[str] = default_nodename(None)

    def __init__(self, task: Any, message: Message, *, redelivered: bool = False) -> None:
        self._task, self._message = task, message
        self._should_requeue = False
        self._tracer_error: InvalidConfiguration | None = None
        """Why the task's own tracer must not be used. Announcements and replays do not need it."""
        try:
            # A copy, because Celery changes the headers, and the message may be sent again.
            message_copy = envelope.with_defaults(message)
            redelivered = redelivered or bool(message.get(steps.REQUEUES_FIELD))
            kombu_message = to_kombu_message(message_copy, task.app.conf.accept_content, redelivered=redelivered)
            self._request = symbol_by_name(task.Request)(
                kombu_message, app=task.app, task=task, hostname=TracedRun.hostname, on_reject=self._on_reject
            )
        except Exception as error:
            # A message with the field `end` is an announcement, whose failure must not become the state of its task.
            if "end" not in message and not task.ignore_result:
                task.backend.mark_as_failure(message["headers"]["id"], error)
            raise WorkerFailure("INVALID_PAYLOAD", details={"exception": class_name(error)}) from error
        rename_task(task.name, self._request.id)
        # The third item of a message's body has the task's canvas: its callbacks, errbacks, chain and chord.
        self._request_dict = self._request.request_dict | {"is_eager": False} | (kombu_message.payload[2] or {})
        self._hard_limit_s = parse_time_limit(
            self._request.time_limits[0] or task.time_limit or task.app.conf.task_time_limit
        )
        self._tracer_arguments = (self._request.id, self._request.args, self._request.kwargs, self._request_dict)
        # Build the tracer at the task's first run and no earlier, because Sentry replaces `build_tracer` when a child
        # process starts.
        if task.__trace__ is None:
            aio_pool.bypass_tracer()
            tracer = trace.build_tracer(
                task.name, task, hostname=TracedRun.hostname, app=task.app, Info=FailureNotingTraceInfo
            )
            try:
                enforce_attempt_stops(tracer)
            except InvalidConfiguration as error:
                self._tracer_error = error
            else:
                task.__trace__ = tracer

    def _on_reject(self, _logger: object, _errors: object, requeue: bool) -> None:
        self._should_requeue = requeue

    def receive(self) -> None:
        """Send `task_received`, as Celery's worker does. For an expired message, raise Withdrawn to cancel the task."""
        # Celery treats an expired message as revoked, and adds its id to the set `revoked` of this process.
        if self._request.revoked():
            revoked.discard(self._request.id)  # the application may use the id again
            raise Withdrawn("EXPIRED")
        signals.task_received.send(sender=None, request=self._request)

    def _tracking_steps(self, key: str, task_id: str) -> AbstractContextManager[None]:
        """Return a context in which the task's next steps get the same idempotency keys in every attempt.

        `key` is the idempotency key of the task that the message describes, and the steps' keys are derived from it.
        `task_id` is Orbit's id of the task that is running now, which can be an announcement for that one.
        """
        lineage = steps.lineage_of(self._message, key)
        return steps.track_steps(self._request_dict, self._request.args, lineage=lineage, task_id=task_id)

    def _propagating_first_sent(self, key: str | None = None) -> AbstractContextManager[None]:
        """Return a context in which retries and next steps inherit the time at which this work was first sent.

        A callback or errback that still lacks an id gets a random one, as in Celery.
        """
        step_ids = steps.collect_step_ids(self._request_dict, self._request.args, new_id())
        return first_sent.propagate(self._message, key, self._request_dict, step_ids)

    def _fail(self, error: Exception) -> None:
        """Report a failure as Celery's worker does for one that its tracer has not handled."""
        task, request = self._task, self._request
        try:
            raise error  # `ExceptionInfo()` describes the exception that is being handled, so there must be one
        except type(error):
            info, context = ExceptionInfo(), Context(self._request_dict)
            task.backend.mark_as_failure(request.id, error, request=context, store_result=request.store_errors)
            self._signal_failure(error, info)

    def _time_out(self) -> None:
        self._request.on_timeout(False, self._hard_limit_s)  # False stands for Celery's parameter `soft`
        if VERSION < (5, 7):  # these versions leave the signal to their pool
            try:
                raise TimeLimitExceeded(self._hard_limit_s)
            except TimeLimitExceeded as error:
                self._signal_failure(error, ExceptionInfo())

    def _signal_failure(self, error: Exception, info: ExceptionInfo) -> None:
        request = self._request
        signal_arguments = {"task_id": request.id, "args": request.args, "kwargs": request.kwargs, "einfo": info}
        signals.task_failure.send(sender=self._task, exception=error, traceback=info.traceback, **signal_arguments)

    def _stored_state(self) -> str:
        """Read the task's state from the backend, and not from Celery's cache.

        That cache may have a success which a hook has read, but which never committed.
        """
        return str(self._task.backend.get_task_meta(self._request.id, cache=False)["status"])

    @property
    def _stores_result(self) -> bool:
        return not (self._request.ignore_result or isinstance(self._task.backend, DisabledBackend))

    def _trace(
        self,
        function: Callable[..., object],
        *,
        eager: bool = False,
        propagate: bool = True,
        proxy: type[TaskProxy] = TaskProxy,
    ) -> None:
        """Run the tracer with the task's signals and hooks, but with `function` in the place of the task's own.

        An `eager` tracer normally stores no state. With `propagate`, an exception of `function` reaches the caller,
        instead of being handled as the task's failure.
        """
        task = proxy(self._task, function)
        tracer = trace.build_tracer(
            task.name, task, hostname=TracedRun.hostname, app=task.app, eager=eager, propagate=propagate
        )
        tracer(*self._tracer_arguments)


def parse_time_limit(limit: float | str | None) -> float | None:
    """Return a time limit as a number. One from an environment variable is a text. Raises ValueError."""
    return (float(limit or 0) or None) if isinstance(limit, str) else limit


def continuation_fields(stop: WorkerFailure | WorkerCancelled) -> dict[str, object]:
    """Return the fields of a result that reports one of `NON_FINAL_CODES` to Orbit as a success.

    Callers need this if an earlier attempt may have had an effect. Orbit would then ask an operator to review any
    outcome but a success, although the task has only retried, requeued or ignored itself.

    `continued_as` keeps the code for the task's history. There, REQUEUED has two meanings, which `stop.details` tells
    apart. Without details, the task has paused for a worker's shutdown. With details, it has raised
    `Reject(requeue=True)`, or has lacked its concurrency key. A success cannot carry details, so the second meaning is
    reported as RETRIED, or it would look like such a pause.
    """
    return {"continued": True, "continued_as": RETRIED if stop.code == REQUEUED and stop.details else stop.code}

"""Run a message with Celery's own request and tracer, and say what its end means to Orbit."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, ExitStack, suppress
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, ClassVar, Final, NoReturn

from billiard.einfo import ExceptionInfo
from celery import group, signals, states
from celery.app import trace
from celery.app.task import Context
from celery.backends.base import DisabledBackend
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded, TimeLimitExceeded, WorkerLostError
from celery.utils.imports import symbol_by_name
from celery.utils.nodenames import default_nodename
from celery.worker.state import revoked
from kombu.exceptions import EncodeError

from orbit.protocol.json.values import new_id
from orbit.runtime.exceptions import class_name
from orbit.runtime.task_logs import rename_task
from orbit.sdk.runner.handlers import Withdrawn, WorkerFailure
from orbit.sdk.runner.processes.limits import TimeLimitReached, time_limits
from receiver.app.retries import TASK_RAISED, DeclaredFailure
from receiver.celery import failures
from receiver.celery.exactly_once import errbacks, quiet
from receiver.celery.messages import envelope, first_sent, large, steps, values
from receiver.celery.messages.conversion import MAPS, Message, received, submission
from receiver.celery.sending import collecting
from receiver.celery.sending.writing import holding_successors, rows_of, write
from receiver.celery.tracer.stand_in import StandIn
from receiver.flows.results import stored_id
from receiver.inbox.attempts import Retrying
from receiver.outbox.revocations import REVOKED

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.sdk.runner.handlers import TaskContext
    from receiver.celery.sending.collecting import Collector

RETRIED: Final = "CELERY_RETRY"
IGNORED: Final = "CELERY_IGNORED"
REQUEUED: Final = "CELERY_REQUEUED"
NON_FINAL_CODES: Final = frozenset({RETRIED, IGNORED, REQUEUED})
"""The codes of tasks that have neither succeeded nor failed."""
CODES_KNOWN_TO_CELERY: Final = NON_FINAL_CODES | {
    TASK_RAISED,
    "EXPIRED",
    "TIME_LIMIT_EXCEEDED",
    "INVALID_PAYLOAD",
    large.MISSING,
}
"""The codes of the ends that Celery has seen. All others need an announcement."""

COMMITTED: Final = "committed"
"""The member of an `end` which says that the state and the next steps have committed with the body."""

_REQUEUES_AT_ONCE: Final = 10
_NO_POOL: Final = SimpleNamespace(terminate_job=lambda *_: None)
"""Stands for Celery's pool when the task's process is already gone."""


class Run:
    """One run of a message. Raises WorkerFailure if Celery refuses it, as for its content type."""

    hostname: ClassVar[str] = default_nodename(None)
    """The name of this process for Celery. `receiver work --hostname` changes it before the first run."""

    def __init__(self, task: Any, message: Message, *, redelivered: bool = False) -> None:
        self._task, self._message = task, message
        self._requeue = False
        try:
            # A copy, because Celery changes the headers, and the message may be sent again.
            own = envelope.with_defaults(message)
            got = received(own, task.app.conf.accept_content, redelivered=redelivered or steps.REQUEUES in message)
            self._request = symbol_by_name(task.Request)(
                got, app=task.app, task=task, hostname=Run.hostname, on_reject=self._rejected
            )
        except Exception as error:
            if "end" not in message and not task.ignore_result:
                task.backend.mark_as_failure(message["headers"]["id"], error)
            raise WorkerFailure("INVALID_PAYLOAD", details={"exception": class_name(error)}) from error
        errbacks.intercept(task.backend)
        rename_task(task.name, self._request.id)
        self._context = self._request.request_dict | {"is_eager": False} | (got.payload[2] or {})
        self._hard_s = seconds(self._request.time_limits[0] or task.time_limit or task.app.conf.task_time_limit)
        self._arguments = (self._request.id, self._request.args, self._request.kwargs, self._context)
        if task.__trace__ is None:  # only now, because Sentry replaces this function when a child starts
            task.__trace__ = trace.build_tracer(task.name, task, hostname=Run.hostname, app=task.app)

    def _rejected(self, _logger: object, _errors: object, requeue: bool) -> None:
        self._requeue = requeue

    def receive(self) -> None:
        """Raises Withdrawn if the message has expired."""
        if self._request.revoked():
            revoked.discard(self._request.id)  # the application may use the id again
            raise Withdrawn("EXPIRED")
        signals.task_received.send(sender=None, request=self._request)

    def execute(self, context: TaskContext) -> object:
        """Run the task as a worker of Celery does, and return its value. Raises WorkerFailure and Withdrawn."""
        task, request, conf = self._task, self._request, self._task.app.conf
        soft_s = seconds(request.time_limits[1] or task.soft_time_limit or conf.task_soft_time_limit)
        request.on_accepted(os.getpid(), time.monotonic())
        args = errbacks.arguments_for(task, self._context, request.args)  # a deploy can have removed exactly_once
        key = context.key or context.task_id
        lineage = steps.lineage_of(self._message, key)
        following = partial(self._following, key, context.task_id)
        if collecting.current() is not None:
            steps.name_all(task.app, self._context, lineage.for_links)
        try:
            with (
                following(),
                self._passing_on(context.key),
                holding_successors(self._context) as successors,
                time_limits(soft_s, self._hard_s, SoftTimeLimitExceeded),
            ):
                value, info, runtime, text = trace.trace_task(task, request.id, args, request.kwargs, self._context)
        except TimeLimitReached as error:
            with following():  # it calls the errbacks
                request.on_timeout(False, self._hard_s)
            exceeded = TimeLimitExceeded(self._hard_s).with_traceback(error.__traceback__)
            raise WorkerFailure("TIME_LIMIT_EXCEEDED", self._requeue, failures.details_of(exceeded)) from None
        if not info:
            request.on_success((False, text, runtime))
            return value
        with following():
            request.on_success((True, value, runtime))  # Celery's pool also reports a failure by this method
        if info.state == states.REJECTED and self._requeue:
            with following(), self._passing_on(context.key):
                self._send_again(lineage)
            raise Withdrawn(REQUEUED, failures.details_of(info.retval))
        if info.state == states.FAILURE and value.internal and collecting.after_end() is None:
            if successors:  # they go on with the work, so a person's retry would double it
                raise Withdrawn(RETRIED, failures.details_of(info.retval))
            raise info.retval  # outside of the body, as in the result backend, so the work may be done
        with following():
            end = self._end_after(info.state, info.retval)
        raise end

    def _following(self, key: str, task_id: str) -> AbstractContextManager[None]:
        """`key` is that of the message's own task, and `task_id` is Orbit's id of the running one."""
        lineage = steps.lineage_of(self._message, key)
        return steps.following(self._context, self._request.args, lineage=lineage, task_id=task_id)

    def _passing_on(self, key: str | None = None) -> AbstractContextManager[None]:
        """`key` is that of the message's own task. A link that still lacks an id gets a random one, as in Celery."""
        foretold = steps.foretell(self._context, self._request.args, new_id())
        return first_sent.passing_on(self._message, key, self._context, foretold)

    def _end_after(self, state: str, error: Any) -> WorkerFailure | Withdrawn:
        """Return what a task's exception means to Orbit. `state` is that of the tracer."""
        if state == states.IGNORED:
            return Withdrawn(IGNORED)
        if state == states.RETRY:
            return Withdrawn(RETRIED, failures.details_of(error.exc if isinstance(error.exc, Exception) else error))
        failure = DeclaredFailure(error, retryable=self._requeue)
        failure.details = failures.details_of(error)
        if state == states.REJECTED and self._stores and self._stored_state() not in states.READY_STATES:
            self._fail(error)  # Celery can drop such a message, and leave its task PENDING for ever
        return failure

    def _send_again(self, lineage: steps.Lineage) -> None:
        """Send a rejected message as a new task, because the attempts of one task would come to an end."""
        count = self._message.get(steps.REQUEUES, 0) + 1
        sent = first_sent.members_for(self._message["headers"], self._request.id)
        again = submission(self._task.app, self._message | {steps.REQUEUES: count, **sent, **lineage.as_members()})
        pause_s = failures.REQUEUE_PAUSE_S if count > _REQUEUES_AT_ONCE else 0
        again = again._replace(options=again.options | {"not_before": None, "delay_s": pause_s})
        if (collector := collecting.current()) is None:
            write(again)
        else:
            collector.add(again, rows_of(again), self._message["headers"])

    def is_quiet(self, *, commits_end: bool) -> bool:
        """Whether the announcement of a success would have no effect in this process, except for a line in the log."""
        return not ((self.needs_value and not commits_end) or quiet.has_listeners(self._task))

    def execute_body(
        self, called: Any, more: Mapping[str, object], attempt: int, *, is_quiet: bool
    ) -> dict[str, Any] | None:
        """Run only the body, between `task_prerun` and `task_postrun`, and raise the `answer_to` its exception.

        The task `called` gets `more` as keyword arguments. `attempt` is that of the result's delivery, or 0. Return the
        `end` for `announce`, or None if the body has raised Ignore or its success `is_quiet`. While an end is
        collected, the state and the next steps become a part of it.
        """
        task = self._task
        self._context["retries"] = (self._context.get("retries") or 0) + max(attempt - 1, 0)
        function = partial(_map, task, partial(called, **more)) if task.name in MAPS else partial(task, **more)

        def body(*args: object, **kwargs: object) -> NoReturn:
            try:
                task.before_start(*self._arguments[:3])
                value = function(*errbacks.arguments_for(task, self._context, args), **kwargs)
                if collecting.current() is not None:
                    self._continue_with(value)
            except Exception as error:  # noqa: BLE001 - raised below
                answer = failures.answer_to(error, task, delivered=attempt > 0)
                if isinstance(answer, Retrying):  # for `on_retry` and its signal; a stored state would be rolled back
                    trace.TraceInfo(states.RETRY, error).handle_retry(task, task.request, store_errors=False)
                raise _Ended(None, answer) from None
            raise _Ended(value, None)

        began = time.monotonic()
        # An exception drops the successors, and so the message of a retry.
        with self._passing_on(), holding_successors(self._context):
            try:
                self._trace(body, eager=True)
            except _Ended as ended:
                value, error = ended.args
            if isinstance(error, Ignore):
                return None
            if error is not None:
                raise error
        if is_quiet:
            quiet.log_after_commit(self._request, value, time.monotonic() - began)
            return None
        return self._end_with(value)

    def collecting_body(self, key: str, collector: Collector) -> AbstractContextManager[object]:
        """Return the context for an `execute_body` whose end commits with it. `key` is that of its task."""
        stack = ExitStack()
        stack.enter_context(collecting.into(collector))
        stack.enter_context(self._following(key, collector.task_id))
        return stack

    def _continue_with(self, value: object) -> None:
        """Do what the tracer does with a value before it calls the hooks, which must wait for the COMMIT.

        The tracer cannot be stopped between the two without sending `task_postrun` with a success.
        """
        task, request = self._task, self._task.request
        priority = request.delivery_info.get("priority") if task.app.conf.task_inherit_parent_priority else None
        options = {"parent_id": request.id, "root_id": request.root_id or request.id, "priority": priority}
        links = [task.app.signature(one) for one in request.callbacks or ()]
        if len(links) > 1:  # the tracer sends those that are no groups as one more group
            others = [one for one in links if not isinstance(one, group)]
            links = [one for one in links if isinstance(one, group)] + ([group(others, app=task.app)] if others else [])
        for link in links:
            link.apply_async((value,), **options)
        if request.chain:
            task.app.signature(request.chain[-1]).apply_async((value,), chain=request.chain[:-1], **options)
        task.backend.mark_as_done(request.id, value, request, self._stores)

    def _end_with(self, value: object) -> dict[str, Any]:
        """Return the `end` that announces a success. Raises EncodeError."""
        app, context = self._task.app, self._context
        following = [*(context.get("chain") or ())[-1:], *(context.get("callbacks") or ())]
        serializers = [*(values.serializer_of(app, step) for step in following), self._task.serializer]
        is_stored = self._stores or bool(context.get("chord"))
        return values.end_with(value, app.conf, serializers, is_stored=is_stored, is_passed_on=bool(following))

    def announce(self, end: Mapping[str, Any]) -> None:
        """Tell the result backend, the callbacks and the signals how the task has ended."""
        with self._passing_on():
            self._announce(end, known={states.SUCCESS, states.FAILURE})

    def announce_with_backend(self, end: Mapping[str, Any], key: str, collector: Collector) -> None:
        """Like `announce`, while the end is collected. `key` is that of the task that has ended."""
        if end.get(COMMITTED):
            self._context.update(callbacks=None, chain=None, chord=None)
        steps.name_all(self._task.app, self._context, steps.lineage_of(self._message, key).for_links)
        with self._following(key, collector.task_id), self._passing_on(end.get("key")):
            self._announce(end, known={states.SUCCESS})
        if end.get(COMMITTED) and self._stores:  # with `ignore_result`, only a hook can have stored a state
            collector.states.pop(stored_id(self._request.id), None)

    def _announce(self, end: Mapping[str, Any], *, known: Collection[str]) -> None:
        """A failure is not announced if the task has one of the `known` states."""
        task, request = self._task, self._request
        if end["state"] == "SUCCEEDED":
            self._succeed(values.value_in(end, task.app.conf))
        elif self._stores and self._stored_state() in known:
            # Only the worker's report was lost, or a person's retry was quicker. But the state can also be that of an
            # earlier task with this id, and a chord must not wait for ever. It ignores this if it has the success.
            if collecting.current() is not None and self._context.get("chord"):
                task.backend.on_chord_part_return(Context(self._context), states.FAILURE, _lost(end))
        elif "error" in end:
            error = failures.error_in(end, task)
            if isinstance(error, Reject):  # the tracer leaves this to a worker, and stores nothing
                self._fail(error)
            else:
                self._trace(partial(_raise, error), propagate=False)
        elif "signal" in end:
            request.time_start = time.time()  # or Celery would wait until the task begins
            request.terminate(_NO_POOL, end["signal"])
        elif end["state"] == "CANCELLED" or end["code"] == REVOKED:
            revoked.add(request.id)
            with suppress(Withdrawn):
                self.receive()
        elif end["code"] == "EXECUTION_DEADLINE":
            request.on_timeout(False, self._hard_s)
        else:
            self._fail(_lost(end))

    def _succeed(self, value: object) -> None:
        try:
            self._trace(lambda *_, **__: value)
        except EncodeError as error:  # a next step cannot take the value, so Celery fails the task
            self._trace(partial(_raise, error), propagate=False)

    def _fail(self, error: Exception) -> None:
        """Report a failure as Celery's worker does for one that its tracer has not handled."""
        task, request = self._task, self._request
        try:
            raise error
        except type(error):
            info, context = ExceptionInfo(), Context(self._context)
            task.backend.mark_as_failure(request.id, error, request=context, store_result=request.store_errors)
            about = {"task_id": request.id, "args": request.args, "kwargs": request.kwargs, "einfo": info}
            signals.task_failure.send(sender=task, exception=error, traceback=info.traceback, **about)

    def _stored_state(self) -> str:
        """Celery's cache may have a success that a hook has read, but that never committed."""
        return str(self._task.backend.get_task_meta(self._request.id, cache=False)["status"])

    @property
    def _stores(self) -> bool:
        return not (self._request.ignore_result or isinstance(self._task.backend, DisabledBackend))

    @property
    def needs_value(self) -> bool:
        """Whether the backend or a step gets the task's value."""
        return self._stores or any(self._context.get(one) for one in ("callbacks", "chain", "chord"))

    def _trace(self, function: Callable[..., object], *, eager: bool = False, propagate: bool = True) -> None:
        task = StandIn(self._task, function)
        trace.build_tracer(task.name, task, hostname=Run.hostname, app=task.app, eager=eager, propagate=propagate)(
            *self._arguments
        )


def seconds(limit: float | str | None) -> float | None:
    """Return a time limit as a number. One from an environment variable is a text. Raises ValueError."""
    return (float(limit or 0) or None) if isinstance(limit, str) else limit


def _map(mapping: Any, function: Callable[..., object], /, *, task: object, it: Any) -> list[object]:
    """Do the work of one of `MAPS`, whose own code could not pass `tx`. The keywords are those of its message."""
    if mapping.name == "celery.map":
        return [function(item) for item in it]
    return [function(*item) for item in it]


def _lost(end: Mapping[str, Any]) -> Exception:
    error: Exception = WorkerLostError(f"the task is {end['state']} in Orbit: {end['code']}")
    return error


def _raise(error: Exception, /, *_: object, **__: object) -> NoReturn:
    raise error


class _Ended(BaseException):
    """Leaves the tracer with a body's value and exception, before it can tell anybody."""

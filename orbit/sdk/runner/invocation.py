"""One run of a handler's function, in any thread or process. It catches all exceptions, and stores the outcome."""

from __future__ import annotations

import contextvars
import logging
import os
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, cast

from orbit.protocol.json.strict import Value
from orbit.protocol.limits import Limits
from orbit.protocol.receipts import RERUN_LABEL
from orbit.protocol.worker.assignment import AssignedTask
from orbit.runtime import lease_clock
from orbit.runtime.records import emit
from orbit.runtime.task_logs import enter_task
from orbit.sdk.runner.current import ATTEMPT, RUNNING, RunningAttempt
from orbit.sdk.runner.ending import await_to_end, call_to_end
from orbit.sdk.runner.handlers import (
    Cancelled,
    InvalidPayload,
    RegisteredHandler,
    TaskContext,
    WorkerCancelled,
    WorkerFailure,
)
from orbit.sdk.runner.outcome import (
    REASONS,
    Code,
    Crashed,
    HandlerOutcome,
    Returned,
    Uncalled,
    error_of,
    raised,
    returned,
)
from orbit.sdk.runner.review import NeedsReview
from orbit.sdk.usercode.django import OrmThread, fresh_connections
from orbit.sdk.usercode.exceptions import class_name, details, is_a, line_of, logs_details, members
from orbit.sdk.usercode.forks import leave_child
from orbit.sdk.usercode.functions import is_awaitable, was_awaited
from orbit.tracing import Span

NO_CACHE: Final = "do not cache an async function"

NO_CODE: Final = "; it has no valid code, so it counts like any other exception: call super().__init__(code)"

_log = logging.getLogger("orbit.sdk.runner.call")  # the name that applications have configured


def context_of(task: AssignedTask, attempt_id: str, deadline: float, cancelled: Cancelled) -> TaskContext:
    """Return what the handler learns about its attempt. `deadline` is on the lease clock."""
    return TaskContext(
        task_id=task.task_id,
        attempt_id=attempt_id,
        attempt_number=task.attempt_number,
        max_attempts=task.max_attempts,
        deadline=lease_clock.to_monotonic(deadline),
        clock=lease_clock.monotonic_that_goes_on(),
        effect_uncertain=task.effect_uncertain,
        concurrency_key=task.concurrency_key,
        concurrency_token=task.concurrency_token,
        retry_of=task.retry_of,
        key=task.labels.get(RERUN_LABEL, task.key),
        labels=task.labels,
        outbox_row=task.outbox_row,
        cancelled=cancelled,
    )


class Invocation:
    """Run its methods in the context `inside`, which has the span, and names the task in logs."""

    def __init__(
        self,
        handler: RegisteredHandler,
        payload: Value,
        context: TaskContext,
        *,
        limits: Limits,
        clock: Callable[[], float] = lease_clock.now,
        span: Span | None = None,
        on_error: Callable[[BaseException], object] | None = None,
        attempt: RunningAttempt | None = None,
    ) -> None:
        """`on_error` gets the handler's exception, for tests. A unit test of a handler has no `attempt`."""
        self._on_error = on_error
        self._handler = handler
        self._payload = payload
        self._context = context
        self._limits = limits
        self._clock = clock
        self._process = os.getpid()
        self.outcome: HandlerOutcome | None = None
        """The outcome, or None while the handler is running."""
        self.ended_at: float | None = None
        self.rest: Awaitable[Any] | None = None
        """What the handler returned, if it must be awaited."""
        self.inside = contextvars.copy_context()
        self.inside.run(enter_task, context.task_id, handler.capability.handler, context.labels)
        self._attempt = attempt
        self.inside.run(ATTEMPT.set, attempt)
        if attempt is not None:
            RUNNING.add(attempt)
        self._span = span
        if span is not None:
            self.inside.run(span.activate)
        self._orm_thread = self.inside.run(OrmThread)

    def call_sync(self) -> None:
        """`call` in a thread without an event loop, which has database connections of its own."""
        with fresh_connections():
            self.call()

    def call(self) -> None:
        """Call the function. Afterwards, there is an outcome or a rest to await."""
        # Catch everything: nobody would handle an exception, SystemExit would stop the event loop, and a cancellation
        # is part of the handler's outcome.
        if (arguments := self._arguments()) is None:
            return
        try:
            value = call_to_end(self._attempt, partial(self._handler.function, *arguments))
        except BaseException as error:  # noqa: BLE001 - see above; `raised` decides what it means
            self.end(self.raised(error))
        else:
            self._take(value)

    async def await_rest(self) -> None:
        """Await what the function has returned. A cancellation becomes the outcome."""
        while (rest := self.rest) is not None:
            self.rest = None
            try:
                value = await await_to_end(self._attempt, rest)
            except BaseException as error:  # noqa: BLE001 - see above
                self.end(self.raised(error))
            else:
                self._take(value)

    def _take(self, value: object) -> None:
        if not is_awaitable(value):
            self.end(self._returned(value))
        elif was_awaited(value):
            _log.warning("handler %s: returned a coroutine that was awaited before; %s", self._handler, NO_CACHE)
            self.end(Crashed(Code.INVALID_RESULT))
        else:
            self.rest = value

    def _arguments(self) -> tuple[object, ...] | None:
        """Convert the payload into arguments. If this fails, return None, and the handler is not called."""
        try:
            return self._handler.arguments(self._payload, self._context)
        except InvalidPayload as error:
            _log.warning(
                "handler %s: attempt %s: the payload does not fit the handler's type at %s%s",
                self._handler,
                self._context.attempt_id,
                error.at or "$",
                f": {error.reason!a:.500}" if logs_details() else "",
            )
            self.end(Uncalled(Code.INVALID_PAYLOAD, error.at))
        except BaseException as error:  # noqa: BLE001 - a payload's type can run any code when it is created
            _log.warning("handler %s: the payload's type raised %s", self._handler, class_name(error))
            self.end(Uncalled(Code.INVALID_PAYLOAD))
        return None

    def _returned(self, value: object) -> HandlerOutcome:
        outcome = returned(value, self._limits)
        if isinstance(outcome, Crashed):
            self._log_refusal(outcome)
        elif isinstance(outcome, Returned) and self._attempt is not None and self._attempt.receipts is not None:
            return Returned(outcome.result, self._attempt.receipts)
        return outcome

    def raised(self, error: BaseException) -> HandlerOutcome:
        """Log an exception of the handler, and return what it means."""
        leave_child(self._process, error)
        if self._on_error is not None:
            self._on_error(error)
        if is_a(error, NeedsReview):  # whoever has raised it has logged the reason
            return cast("NeedsReview", error).outcome(effect_uncertain=self._context.effect_uncertain)
        outcome = raised(error, self._limits)
        if isinstance(outcome, Crashed) and outcome.exception is not None:
            (first, *others) = members(error)
            trace = details(error).get("traceback")
            emit(
                _log,
                logging.WARNING,
                "handler %s: attempt %s raised %s at %s%s",
                self._handler,
                self._context.attempt_id,
                outcome.exception,
                line_of(error),
                NO_CODE if is_a(first, WorkerFailure, WorkerCancelled) and not others else "",
                error=error,
                orbit_traceback=trace,
                # Indented, so that no line of a message looks like a record of the log.
                exc_text=None if trace is None else f"    {trace}".replace("\n", "\n    "),
            )
        elif isinstance(outcome, Crashed) and outcome.code is not Code.HANDLER_CANCELLED:
            self._log_refusal(outcome)  # of the details of a failure
        return outcome

    def _log_refusal(self, outcome: Crashed) -> None:
        where = f": {outcome.part}" if outcome.part else ""
        _log.warning(
            "handler %s: attempt %s: %s%s", self._handler, self._context.attempt_id, REASONS[outcome.code], where
        )

    def end(self, outcome: HandlerOutcome) -> None:
        """Store the outcome."""
        leave_child(self._process)
        self.ended_at = self._clock()
        if self._attempt is not None:
            RUNNING.discard(self._attempt)
            self._attempt.state.clear()
        self._orm_thread.close()
        if self._span is not None:
            self._span.end(error_of(outcome))
        self.outcome = outcome

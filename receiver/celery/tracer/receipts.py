"""Let a Celery task use `once`, by telling `receiver.receipts` about the running task.

`once` must know which tasks are tries of the same work, and whether the task has already failed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from celery.app.trace import TraceInfo
from celery.exceptions import TaskPredicate
from celery.signals import before_task_publish

from orbit.sdk.runner.current import ATTEMPT
from orbit.sdk.runner.ending import call_to_end
from receiver.celery.database import database_variables
from receiver.celery.messages import steps
from receiver.celery.messages.conversion import MAP_TASKS, id_label_of, is_idempotent, is_wrapped_in_once
from receiver.celery.sending import collecting
from receiver.celery.tracer import enums
from receiver.celery.tracer.closure import wrap_task_function
from receiver.receipts import runs
from receiver.receipts.keyless import KeylessCalls

if TYPE_CHECKING:
    from orbit.sdk.runner.current import RunningAttempt
    from receiver.celery.messages.conversion import Message

_FAILED_RUN: Final[ContextVar[runs.Run | None]] = ContextVar("receiver_celery_failed", default=None)
"""The run whose task has failed. It is a context variable, because an async hook can run in another thread."""


class CeleryRun(runs.Run):
    """What `once` knows about a running Celery task.

    Celery's retry is a new task for Orbit, so receipts are stored under the task's lineage. A task that `Task.replace`
    has put in its place can inherit the lineage too, and the items of `celery.map` share one. These do other work than
    the first task, and must not be skipped because of its receipts. So each has its own `scope` within the lineage.
    """

    def __init__(self, attempt: RunningAttempt, task: Any, message: Message, lineage: steps.Lineage) -> None:
        super().__init__(attempt)
        self.is_idempotent = is_idempotent(task)
        self.is_wholly_in_once = is_wrapped_in_once(task)
        self.task, self.headers = task, message["headers"]
        # A task that has no idempotency key in Orbit has no lineage either.
        self.task_key = self.context.key and lineage.key
        self.celery_id = id_label_of(message)
        self.scope = (
            f"celery {message['headers'].get(steps.NESTING_HEADER) or 0}"  # stored receipts depend on this text
        )
        self.has_used_once = self.has_committed_exactly_once = False
        self.error: Exception | None = None
        """What the task's function has raised, unless that only asks Celery to retry, ignore or reject it."""

    def check_can_have_receipt(self, used_by: str = "once") -> None:
        """Also refuse `once` in the hooks of a failed task.

        A hook could write the receipt that the task has rolled back, and a retry would then skip the work.
        """
        if _FAILED_RUN.get() is self:
            raise runs.logged_error(runs.IN_HOOK_MESSAGE.format(used_by))
        super().check_can_have_receipt(used_by)
        self.has_used_once = True

    def variables(self) -> Mapping[str, str]:
        return database_variables()

    def _can_resume_elsewhere(self) -> bool:
        """Whether a stopping worker may interrupt the task between two steps, for another worker to continue it.

        The base class requires a remaining attempt for that. A Celery task needs none, because its message is sent
        again instead. But once the task has ended and only its hooks run, there is nothing to continue.
        """
        return collecting.collector_if_task_ended() is None


class FailureNotingTraceInfo(TraceInfo):  # type: ignore[misc]  # - Celery ships no types
    """Calls `note_failure`. The tracer makes one when a task has raised an exception, before any hook or errback."""

    __slots__ = ()

    def __init__(self, *args: object, **kwargs: object) -> None:
        super().__init__(*args, **kwargs)
        note_failure()


class _MapItems(list[Any]):
    """The items of `celery.map` or `celery.starmap`. Iterating over them gives each its own scope for receipts."""

    def __init__(self, items: Any, run: CeleryRun) -> None:
        super().__init__(items)
        self._run, self._scope = run, run.scope

    def __iter__(self) -> Iterator[Any]:
        for number, item in enumerate(super().__iter__()):
            self._run.scope = f"{self._scope} item {number}"
            yield item

    def __reduce__(self) -> tuple[Any, ...]:
        # A signal listener can copy or pickle the task's arguments. It then gets a plain list, without the run.
        return list, (self.copy(),)


def begin_run(task: Any, message: Message, lineage: steps.Lineage, kwargs: dict[str, Any]) -> dict[str, Any]:
    """Let the task that is about to run use `once`. Return the keyword arguments to call it with."""
    if (attempt := ATTEMPT.get()) is None:
        return kwargs
    run = attempt.state[runs.Run] = CeleryRun(attempt, task, message, lineage)
    is_map = task.name in MAP_TASKS and isinstance(kwargs.get("it"), list | tuple)
    return kwargs | {"it": _MapItems(kwargs["it"], run)} if is_map else kwargs


def enforce_attempt_stops(tracer: Callable[..., object]) -> None:
    """Make a tracer see the exception that has stopped the attempt, even if the task has caught it.

    Orbit's runner *stops* an attempt, as for a cancellation or a shutdown, with an exception inside the task, which it
    also records. If the task catches that and returns, the tracer would store a success and send the next steps. So the
    tracer's call of the task's function is wrapped, to raise the recorded exception again.

    Raises InvalidConfiguration if a library has wrapped the tracer so that this call cannot be found.
    """
    wrap_task_function(tracer, _call_in_attempt)


@before_task_publish.connect  # type: ignore[untyped-decorator]  # - Celery ships no types
def _note_retry_request(headers: Mapping[str, Any], **_: object) -> None:
    """Notice that the running task sends itself again, as `retry()` does whether or not it raises."""
    if (run := _current_run()) is not None and all(headers.get(name) == run.headers[name] for name in ("id", "task")):
        KeylessCalls.of(run).note_retry_request()


def _call_in_attempt(call: Callable[[], object]) -> object:
    attempt = ATTEMPT.get()
    try:
        value = call_to_end(attempt, call)
    except Exception as error:
        if (run := _current_run()) is not None and not isinstance(error, TaskPredicate):
            run.error = error
        raise
    if attempt is not None:
        # `call_to_end` has waited for the task's `once` transactions, and lets no new ones begin. Allow them again,
        # because the hooks after a success may use `once`.
        attempt.transactions.reopen()
    if (run := _current_run()) is not None and run.has_used_once:
        KeylessCalls.of(run).note_return()
        return enums.encodable(value, run.task)
    return value


def note_failure() -> None:
    """Record that the task has failed: refuse `once` for the rest of the attempt, and abort its open transactions."""
    if (run := _current_run()) is not None:
        _FAILED_RUN.set(run)
        run.attempt.transactions.abort()


def error_of_function() -> Exception | None:
    return None if (run := _current_run()) is None else run.error


def has_used_once() -> bool:
    return (run := _current_run()) is not None and run.has_used_once


def note_exactly_once_commit() -> None:
    if (run := _current_run()) is not None:
        run.has_committed_exactly_once = True


def has_committed_exactly_once() -> bool:
    """If so, Orbit must get a success even if the task is ignored, because only that tells a replay of its receipt."""
    return (run := _current_run()) is not None and run.has_committed_exactly_once


def _current_run() -> CeleryRun | None:
    attempt = ATTEMPT.get()
    return attempt.state.get(runs.Run) if attempt else None

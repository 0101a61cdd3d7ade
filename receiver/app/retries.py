"""The task option `retry_on`: the exceptions after which a task has certainly failed, so that another attempt is safe.

After any other exception, Orbit cannot know what the task has already done.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit.runtime.exceptions import class_name, is_a, line_of, members, portable_line
from orbit.runtime.records import emit
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.runner.handlers import WorkerCancelled, WorkerFailure
from orbit.sdk.usercode.exceptions import details
from orbit.sdk.usercode.functions import is_pending

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from orbit.sdk.runner.handlers import RegisteredHandler, TaskContext

ExceptionClasses: TypeAlias = tuple[type[Exception], ...]

TASK_RAISED: Final = "TASK_RAISED"

# The logger of all other exceptions of tasks, so that the same filters and alerts apply.
_log: Final = logging.getLogger("orbit.sdk.runner.call")


class DeclaredFailure(WorkerFailure):
    """The failure that is reported for an `error` listed in `retry_on`. Orbit groups failed tasks by its details."""

    def __init__(self, error: Exception, *, retryable: bool = True) -> None:
        super().__init__(TASK_RAISED, retryable, {"exception": class_name(error), "line": portable_line(error)})
        self.error = error


def parse_retry_on(option: object) -> ExceptionClasses:
    """Validate the option, which is None, an exception class, or several. Raises InvalidConfiguration."""
    if option is None:
        return ()
    classes: tuple[Any, ...] = (
        tuple(option) if isinstance(option, Iterable) and not isinstance(option, str | bytes | type) else (option,)
    )
    for exception_class in classes:
        if not (isinstance(exception_class, type) and issubclass(exception_class, Exception)):
            description = (
                exception_class.__name__
                if isinstance(exception_class, type)
                else f"a value of the type {type(exception_class).__name__}"
            )
            raise InvalidConfiguration(
                f"retry_on: needs subclasses of Exception, as in retry_on=(ConnectionRefusedError,), not {description}"
            )
        if issubclass(exception_class, WorkerFailure | WorkerCancelled):
            raise InvalidConfiguration(
                f"retry_on: {exception_class.__name__} reports an outcome itself; raise WorkerFailure(code,"
                " retryable=True)"
            )
    return classes


def may_retry(error: BaseException, classes: ExceptionClasses) -> bool:
    """An exception group counts if all its members are instances of `classes`."""
    return all(is_a(member, *classes) and not is_a(member, WorkerFailure, WorkerCancelled) for member in members(error))


def with_retry_on(handler: RegisteredHandler, classes: ExceptionClasses) -> RegisteredHandler:
    """Return a handler that raises a retryable WorkerFailure in place of these exceptions.

    The wrapper uses nothing but its arguments, so it also works in a child process of the worker.
    """
    if not classes:
        return handler

    def call(payload: object, context: TaskContext) -> object:
        try:
            value = handler.function(payload, context) if handler.takes_context else handler.function(payload)
        except Exception as error:
            _raise_if_declared(error, classes, handler, context)
            raise
        # Test the returned value, because a decorator can hide that a function is async.
        return finish(value, context) if is_pending(value) else value

    async def finish(pending: Awaitable[object] | Any, context: TaskContext) -> object:
        try:
            while is_pending(pending):
                pending = await pending
        except Exception as error:
            _raise_if_declared(error, classes, handler, context)
            raise
        return pending

    return dataclasses.replace(handler, function=call, takes_context=True)


def _raise_if_declared(
    error: Exception, classes: ExceptionClasses, handler: RegisteredHandler, context: TaskContext
) -> None:
    """If `retry_on` lists the exception, log it as the runner logs any other, and raise a `DeclaredFailure`."""
    worker_failures: list[Any] = [member for member in members(error) if is_a(member, WorkerFailure)]
    others = [member for member in members(error) if not is_a(member, WorkerFailure)]
    if not others or not all(may_retry(member, classes) for member in others):
        return
    trace = details(error).get("traceback")
    emit(
        _log,
        logging.WARNING,
        "handler %s: attempt %s raised %s at %s",
        handler,
        context.attempt_id,
        class_name(error),
        line_of(error),
        error=error,
        orbit_traceback=trace,
        exc_text=None if trace is None else f"    {trace}".replace("\n", "\n    "),
    )
    # Keep the task's own failures in the group. The runner only retries a group if each of its failures is retryable.
    if worker_failures:
        raise ExceptionGroup("failures", [*worker_failures, DeclaredFailure(error)]) from error
    raise DeclaredFailure(error) from error

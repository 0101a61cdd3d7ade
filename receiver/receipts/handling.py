"""Tells which exception a task is handling, also in a thread or an asyncio task to which it has passed the work.

`sys.exception()` only knows the current stack. Looking at the task's own thread would be a guess, because a function
that was started earlier can run while the task handles an unrelated exception. So the exception is noted where the work
is passed on.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import ContextVar
from threading import Thread, current_thread
from typing import Any, Final
from weakref import WeakKeyDictionary

from orbit.sdk.runner.current import ATTEMPT, RunningAttempt
from receiver.core import passed_work

_HANDLED_BY_CREATOR: Final[ContextVar[BaseException | None]] = ContextVar("receiver_handled", default=None)
"""What was being handled where the current asyncio task was created."""


def handled_exception() -> BaseException | None:
    """Return the exception that the caller is handling, or else the code that has passed this work to it."""
    if (error := sys.exception()) is not None or (attempt := ATTEMPT.get()) is None:
        return error
    error = _by_thread(attempt).get(current_thread())
    return _HANDLED_BY_CREATOR.get() if error is None else error


def follow_passed_work() -> None:
    passed_work.follow_threads(_pass_to_thread)
    passed_work.follow_tasks(_create_task)


def _by_thread(attempt: RunningAttempt) -> WeakKeyDictionary[Thread, BaseException | None]:
    """A context variable would not do for threads, because the application has copied its context by then."""
    errors: WeakKeyDictionary[Thread, BaseException | None] | None = attempt.state.get(_by_thread)
    return attempt.state.setdefault(_by_thread, WeakKeyDictionary()) if errors is None else errors


def _pass_to_thread(_thread: Thread | None) -> passed_work.Runner | None:
    if (attempt := ATTEMPT.get()) is None or (error := handled_exception()) is None:
        return None
    errors = _by_thread(attempt)

    def run(function: Callable[[], Any]) -> Any:
        errors[current_thread()] = error
        try:
            return function()
        finally:
            errors.pop(current_thread(), None)

    return run


def _create_task(create_task: Callable[[], Any]) -> Any:
    if ATTEMPT.get() is None:
        return create_task()
    return passed_work.run_with(_HANDLED_BY_CREATOR, handled_exception(), create_task)

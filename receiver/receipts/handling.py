"""Tells which exception a task is handling, also in a thread or an asyncio task to which it has passed the work.

`sys.exception()` only knows the current stack. Looking at the task's own thread would be a guess, because a function
that was started earlier can run while the task handles an unrelated exception. So the exception is noted where the work
is passed on. Python has no hook there, so a worker wraps those methods. Outside of an attempt, they change nothing.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from functools import cache, wraps
from threading import Thread, current_thread
from typing import Any, Final
from weakref import WeakKeyDictionary

from orbit.sdk.runner.current import ATTEMPT, RunningAttempt

_HANDLED_BY_CREATOR: Final[ContextVar[BaseException | None]] = ContextVar("receiver_handled", default=None)
"""What was being handled where the current asyncio task was created."""


def handled_exception() -> BaseException | None:
    """Return the exception that the caller is handling, or else the code that has passed this work to it."""
    if (error := sys.exception()) is not None or (attempt := ATTEMPT.get()) is None:
        return error
    error = _by_thread(attempt).get(current_thread())
    return _HANDLED_BY_CREATOR.get() if error is None else error


@cache
def follow_passed_work() -> None:
    _wrap(Thread, "start", _start)
    _wrap(ThreadPoolExecutor, "submit", _submit)
    _wrap(asyncio.BaseEventLoop, "create_task", _create_task)
    if (uvloop := sys.modules.get("uvloop")) is not None:
        _wrap(uvloop.Loop, "create_task", _create_task)


def _wrap(cls: type, name: str, in_attempt: Callable[..., Any]) -> None:
    original = getattr(cls, name)

    @wraps(original)
    def method(*args: Any, **kwargs: Any) -> Any:
        if (attempt := ATTEMPT.get()) is None:
            return original(*args, **kwargs)
        return in_attempt(attempt, original, *args, **kwargs)

    setattr(cls, name, method)


def _by_thread(attempt: RunningAttempt) -> WeakKeyDictionary[Thread, BaseException | None]:
    """A context variable would not do for threads, because the application has copied its context by then."""
    errors: WeakKeyDictionary[Thread, BaseException | None] | None = attempt.state.get(_by_thread)
    return attempt.state.setdefault(_by_thread, WeakKeyDictionary()) if errors is None else errors


def _start(attempt: RunningAttempt, start: Callable[..., Any], thread: Thread, /) -> Any:
    if (error := handled_exception()) is not None:
        _by_thread(attempt)[thread] = error
    return start(thread)


def _submit(
    attempt: RunningAttempt, submit: Callable[..., Any], pool: Any, function: Any, /, *args: Any, **kwargs: Any
) -> Any:
    # This subclass pickles its functions.
    if isinstance(pool, getattr(sys.modules.get("concurrent.futures.interpreter"), "InterpreterPoolExecutor", ())):
        return submit(pool, function, *args, **kwargs)
    error, errors = handled_exception(), _by_thread(attempt)

    def run() -> Any:
        errors[current_thread()] = error  # even None, because the pool may have started this thread for another call
        try:
            return function(*args, **kwargs)
        finally:
            errors.pop(current_thread(), None)

    return submit(pool, run)


def _create_task(_attempt: RunningAttempt, create_task: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    token = _HANDLED_BY_CREATOR.set(handled_exception())
    try:
        return create_task(*args, **kwargs)
    finally:
        _HANDLED_BY_CREATOR.reset(token)

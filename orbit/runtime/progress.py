"""Marks the coroutines that must keep moving, so that a process can notice when one hangs.

Each wait of a `watched` coroutine has a deadline of at most about 30 s, also in an outage. Any other wait must be
marked as `idle`. So one that stays at a single await for MAX_TICKS hangs, whereas a round may take as long as it needs.

A watcher counts its own ticks instead of reading a clock. A freeze of the process or a laptop's sleep is then one tick,
and a starved CPU delays the ticks together with the work.

The marks have no effect unless a watcher has set WATCHED_TASKS.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any, Final, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

TICK_S: Final = 2.5
MAX_TICKS: Final = 30
"""These take at least 75 s, which is two and a half times the longest deadline."""

WATCHED_TASKS: Final[ContextVar[dict[asyncio.Task[Any], str] | None]] = ContextVar("watched_tasks", default=None)
"""The tasks that must keep moving now, each with the name of its service."""


def watched(service: str) -> Callable[[Callable[P, Coroutine[Any, Any, T]]], Callable[P, Coroutine[Any, Any, T]]]:
    """Decorate an async function that must keep moving. This does not extend to the tasks that it starts."""

    def decorate(function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        @wraps(function)
        async def run_watched(*args: P.args, **kwargs: P.kwargs) -> T:
            with _marking(service):
                return await function(*args, **kwargs)

        return run_watched

    return decorate


def idle() -> AbstractContextManager[None]:
    """Allow a wait of any length in this context: for work, for a long pause, or for other tasks."""
    return _marking(None)


@contextmanager
def _marking(service: str | None) -> Iterator[None]:
    if (tasks := WATCHED_TASKS.get()) is None or (task := asyncio.current_task()) is None:
        yield
        return
    outer_service = tasks.pop(task, None)
    if service is not None:
        tasks[task] = service
    try:
        yield
    finally:
        if outer_service is None:
            tasks.pop(task, None)
        else:
            tasks[task] = outer_service

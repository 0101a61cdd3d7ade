"""Collects the tasks that a function of `once(session=...)` sends, so that they are written just before its COMMIT.

Suppose that the function runs `session.commit(); task.delay(order.id); session.close()`. If the task's row were written
at once through the session, `close()` would roll it back.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeAlias

Writer: TypeAlias = Callable[[Any], object]
"""Writes a task with a Connection of SQLAlchemy."""


class _DeferredTasks:
    def __init__(self, take: Callable[[Writer], object]) -> None:
        self.take = take
        self.lock = threading.Lock()
        self.is_open = True


_DEFERRED: Final[ContextVar[_DeferredTasks | None]] = ContextVar("receiver_held_by_once", default=None)


@contextmanager
def deferring_tasks() -> Iterator[list[Writer]]:
    writers: list[Writer] = []
    with passing_tasks_to(writers.append):
        yield writers


@contextmanager
def passing_tasks_to(take: Callable[[Writer], object]) -> Iterator[None]:
    deferred = _DeferredTasks(take)
    token = _DEFERRED.set(deferred)
    try:
        yield
    finally:
        _DEFERRED.reset(token)
        with deferred.lock:  # a thread or an asyncio task that the block has started can outlive it
            deferred.is_open = False


def is_deferring_tasks() -> bool:
    return (deferred := _DEFERRED.get()) is not None and deferred.is_open


def defer_task(writer: Writer) -> bool:
    """Keep a task for the COMMIT. Return False outside of `deferring_tasks`, where the caller must write it itself."""
    if (deferred := _DEFERRED.get()) is None:
        return False
    with deferred.lock:
        if deferred.is_open:
            deferred.take(writer)
        return deferred.is_open

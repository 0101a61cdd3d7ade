"""The tasks that a function of `once(session=...)` has sent. They are written just before its COMMIT.

In the session's own transaction, the task of `commit(); task.delay(order.id); close()` would be rolled back.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeAlias

Writer: TypeAlias = Callable[[Any], object]
"""Writes a task with a Connection of SQLAlchemy."""


class _Held:
    def __init__(self) -> None:
        self.writers: list[Writer] = []
        self.lock = threading.Lock()
        self.is_open = True


_HELD: Final[ContextVar[_Held | None]] = ContextVar("receiver_held_by_once", default=None)


@contextmanager
def deferring_tasks() -> Iterator[list[Writer]]:
    """Yield the list of the tasks that this block sends."""
    held = _Held()
    token = _HELD.set(held)
    try:
        yield held.writers
    finally:
        _HELD.reset(token)
        with held.lock:  # a thread or an asyncio task that the block has started can outlive it
            held.is_open = False


def is_deferring_tasks() -> bool:
    """Whether the caller is inside of `deferring_tasks`."""
    return (held := _HELD.get()) is not None and held.is_open


def defer_task(writer: Writer) -> bool:
    """Keep a task for the COMMIT. Return False if the caller is not inside of `deferring_tasks`, and must write it itself."""
    if (held := _HELD.get()) is None:
        return False
    with held.lock:
        if held.is_open:
            held.writers.append(writer)
        return held.is_open

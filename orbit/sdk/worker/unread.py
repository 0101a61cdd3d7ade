"""A limited queue for pushes that nobody has read yet."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Generic, TypeVar

from orbit.sdk.errors import OrbitError, WorkerBackpressure
from orbit.sdk.session.changes import Changes

T = TypeVar("T")


class PushBuffer(Generic[T]):
    """At most `most` unread pushes. One more raises WorkerBackpressure."""

    def __init__(self, what: str, most: int, ended: Callable[[], OrbitError | None]) -> None:
        """`ended()` returns why the connection has ended, or None. Call `end()` when it has ended."""
        self._what = what
        self._most = most
        self._ended = ended
        self._items: deque[T] = deque()
        self._readers = 0
        self._changes = Changes()

    def put(self, item: T) -> None:
        """Keep a push for the next reader. Raises WorkerBackpressure."""
        # A waiting reader will take one item as soon as its task runs, so this item does not count as unread.
        if len(self._items) >= self._most + self._readers:
            raise WorkerBackpressure(f"{self._most} {self._what} were not read")
        self._items.append(item)
        self._changes.notify()

    async def next(self) -> T:
        """Return the oldest push, or raise the reason if the connection has ended. Safe to cancel: no push is lost."""
        self._readers += 1
        try:
            await self._changes.until(lambda: bool(self._items) or self._ended() is not None)
        finally:
            self._readers -= 1
        reason = self._ended()
        if reason is not None:
            raise reason
        return self._items.popleft()

    def end(self) -> None:
        """Drop all unread pushes and wake up the readers."""
        self._items.clear()
        self._changes.notify()

"""Cache the answer of a slow source for a fixed time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

T = TypeVar("T")


class CachedValue(Generic[T]):
    """The answer of `ask`, at most `every_s` seconds old when it is given.

    Callers at the same time share one question. `ask` must limit its own time, and return its failures: what it raises
    is for defects only. Use it in one event loop.
    """

    def __init__(self, ask: Callable[[], Awaitable[T]], *, every_s: float) -> None:
        self._ask = ask
        self._every_s = every_s
        self._asking: asyncio.Task[T] | None = None
        self._until = 0.0

    async def get(self) -> T:
        """Return the answer. Safe to cancel: the question goes on for the other callers."""
        now = asyncio.get_running_loop().time()
        if self._asking is None or (self._asking.done() and now >= self._until):
            self._asking = asyncio.create_task(self._once(), name="recent")
        return await asyncio.shield(self._asking)

    async def close(self) -> None:
        """Cancel the question, if one is under way. Safe to repeat."""
        if self._asking is not None:
            self._asking.cancel()
            await asyncio.wait({self._asking})

    async def _once(self) -> T:
        try:
            return await self._ask()
        finally:
            # From the end, because a source that needs longer than `every_s` would otherwise be asked all the time.
            self._until = asyncio.get_running_loop().time() + self._every_s

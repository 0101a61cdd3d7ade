"""The base of what a feature runs beside the event's path, or adds to a running receiver's metrics."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Never

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine


class Service:
    """Each method does nothing here, and is safe to cancel."""

    async def start(self) -> None:
        """Prepare, after the receiver's checks and before its first delivery."""

    def loops(self) -> list[Coroutine[Any, Any, Never]]:
        """Return the loops to run beside the consumer. Each must be `watched`, or it could hang unnoticed."""
        return []

    async def finish(self) -> None:
        """Complete what is under way, at the end of a drain."""

    async def metrics(self, database_answers: Callable[[], Awaitable[bool]]) -> bytes:
        """Return metrics in Prometheus's text format."""
        return b""

    async def close(self) -> None:
        """Cancel the queries that are running."""

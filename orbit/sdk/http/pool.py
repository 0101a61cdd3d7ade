"""Lend HTTP connections, each to one request at a time.

httpcore's own pool loses places when requests are cancelled. It creates a connection for a waiting request, and if that
request is cancelled before it runs again, the connection stays "connecting" for ever. Its clean-up is also shielded
only from anyio's cancellations, not from asyncio's. So here each connection has a transport of its own, which is thrown
away after any exception.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Generic, Protocol, TypeVar

from orbit.runtime import lease_clock
from orbit.sdk.errors import TransportError


class _Closable(Protocol):
    async def aclose(self) -> None: ...


C = TypeVar("C", bound=_Closable)


class Pool(Generic[C]):
    """At most `size` connections. A request waits `wait_s` for one, and one that was idle for `idle_s` is closed."""

    def __init__(self, new: Callable[[ssl.SSLContext | None], C], *, size: int, wait_s: float, idle_s: float) -> None:
        self._new = new
        self._wait_s = wait_s
        self._idle_s = idle_s
        self._places = asyncio.Semaphore(size)
        self._open: dict[C, ssl.SSLContext | None] = {}
        self._idle: deque[tuple[float, C]] = deque()
        self._closed = False

    @asynccontextmanager
    async def lend(self, tls: ssl.SSLContext | None) -> AsyncIterator[C]:
        """Yield a connection with these TLS settings. Raises TransportError. Safe to cancel."""
        try:
            async with asyncio.timeout(self._wait_s if self._places.locked() else None):
                await self._places.acquire()
        except TimeoutError:
            raise TransportError("all connections are busy", outcome_unknown=False) from None
        try:
            connection, suspended_s = await self._take(tls), lease_clock.suspended_s()
            try:
                yield connection
            except BaseException:
                await self._discard(connection)
                raise
            # It may have been connecting when the pool was closed, or have had its answer before a suspension.
            if self._closed or lease_clock.suspended_s() - suspended_s > self._idle_s:
                await self._discard(connection)
            else:
                self._idle.append((lease_clock.now(), connection))
        finally:
            self._places.release()

    async def aclose(self) -> None:
        """Close all connections, also those in use. A cancellation is raised after the last one is closed."""
        self._closed = True
        self._idle.clear()
        async with AsyncExitStack() as stack:
            for connection in self._open:
                stack.push_async_callback(self._discard, connection)

    async def _take(self, tls: ssl.SSLContext | None) -> C:
        # Unlike httpx's clock, this one goes on while the machine is suspended and the other side forgets us.
        while self._idle and lease_clock.now() - self._idle[0][0] > self._idle_s:
            await self._discard(self._idle.popleft()[1])
        while self._idle:
            _, connection = self._idle.pop()
            if self._open[connection] is tls:
                return connection
            await self._discard(connection)  # the client's certificate was replaced
        if self._closed:
            raise TransportError("the client was closed", outcome_unknown=False)
        connection = self._new(tls)
        self._open[connection] = tls
        return connection

    async def _discard(self, connection: C) -> None:
        self._open.pop(connection, None)
        await connection.aclose()  # closes the socket before it first waits, so a cancellation does no harm

"""The interface between the socket loop and a service."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

from orbit.protocol.errors import ApiError, ErrorCode

if TYPE_CHECKING:
    from orbit.protocol.session.body import Body
    from orbit.protocol.session.machine import Requested

Reply: TypeAlias = Callable[[Any], Awaitable[None]]
"""Sends the answer to a request with this body."""
Push: TypeAlias = Callable[[str, Any], Awaitable[None]]
"""Sends a frame with this type and body. If the body cannot be sent, it raises InvalidValue and sends nothing."""


@asynccontextmanager
async def turn(lock: asyncio.Lock, begin_by: float) -> AsyncIterator[None]:
    """Hold a lock. Raises ApiError UNAVAILABLE if it is not free before `begin_by` on the loop's clock."""
    try:
        async with asyncio.timeout_at(begin_by):
            await lock.acquire()
    except TimeoutError:
        raise not_begun() from None
    try:
        yield
    finally:
        lock.release()


def not_begun() -> ApiError:
    """Return the error for a request that waited too long to be answered in time."""
    return ApiError(ErrorCode.UNAVAILABLE, "the node or its database is slow; nothing was changed, so send it again")


class SessionOver(ApiError):
    """The session cannot go on. Its requests in flight are answered, and then it ends with this error."""


class Service(Protocol):
    """The service for one connection.

    If it raises ApiError or DatabaseError, the request is refused. SessionOver and ApiError SESSION_FENCED also end
    the connection.
    """

    async def greet(self, hello: Any) -> Body:
        """Check the hello, and return the body of the welcome."""
        ...

    def line(self, request: Requested) -> Hashable:
        """Return the line of a request. Requests of one line are carried out one by one, and others in parallel."""
        ...

    async def serve(self, request: Requested, reply: Reply, begin_by: float) -> None:
        """Carry out a request, and call `reply` once. The service must keep the order of its replies and pushes.

        A request that cannot begin before `begin_by` on the loop's clock must be refused; use `turn`.
        """
        ...

    async def push_all(self, push: Push) -> None:
        """Push until cancelled. This begins after the welcome, but pushes are only allowed after the first capacity."""
        ...

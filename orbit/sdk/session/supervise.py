"""Keep a session with Orbit open, and reconnect when it ends.

The wait before a new connection grows with each failure. It becomes short again only after a session that was welcomed
and lasted for some time, because a server may accept sessions and drop them at once. A worker with leases never waits
long, because it would lose its running tasks although Orbit is back.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, Final

from orbit.protocol.backoff import LEASED_CEILING_S, reconnect_delay
from orbit.protocol.errors import ErrorCode
from orbit.runtime import lease_clock
from orbit.runtime.progress import idle
from orbit.sdk.errors import NodeTooOld, OrbitError, Refused

SETTLED_S: Final = 5.0
"""How long a session must last so that the next wait is short again."""

RETRY_AFTER_MOST_S: Final = 300.0
"""The maximum for Retry-After. Longer values are reduced to this."""


@dataclass(frozen=True, slots=True)
class Timing:
    """The clock, the sleep function and the random numbers for reconnecting. Tests can replace them."""

    clock: Callable[[], float] = lease_clock.now
    sleep: Callable[[float], Awaitable[None]] = lease_clock.sleep
    jitter: Callable[[], float] = random.random


async def supervise(
    session: Callable[[Callable[[], None]], Awaitable[None]],
    *,
    timing: Timing,
    waiting: Callable[[OrbitError, float], None],
    has_new_token: Callable[[], bool],
    has_leases: Callable[[], bool] = lambda: False,
) -> None:
    """Run sessions, one after the other, until one returns.

    `session(welcomed)` connects, calls `welcomed()` after the welcome, and raises when the connection has ended. After
    a `temporary` OrbitError, this calls `waiting(error, seconds)`, waits, and starts the next session. The same happens
    if the token was refused, and `has_new_token()` says that there is another one, and for NodeTooOld once a session
    was welcomed: one old node behind a load balancer must not stop a running program. All other exceptions are raised.
    While `has_leases()`, a wait lasts at most a second, whatever Retry-After asks for. Safe to cancel.
    """
    failures, has_started = 0, False
    while True:
        welcomed_at: float | None = None

        def welcomed() -> None:
            nonlocal welcomed_at
            welcomed_at = timing.clock()

        try:
            return await session(welcomed)
        except OrbitError as error:
            has_started = has_started or welcomed_at is not None
            is_outage = error.temporary or (has_started and isinstance(error, NodeTooOld))
            if not is_outage and not (_refuses_token(error) and has_new_token()):
                raise
            if welcomed_at is not None and timing.clock() - welcomed_at >= SETTLED_S:
                failures = 0
            if has_leases():
                delay = reconnect_delay(failures, timing.jitter(), LEASED_CEILING_S)
            else:
                # Add a random wait to Retry-After. Otherwise, all refused clients would reconnect at the same time.
                delay = reconnect_delay(failures, timing.jitter()) + min(error.retry_after_s or 0.0, RETRY_AFTER_MOST_S)
            failures += 1
            waiting(error, delay)
        await timing.sleep(delay)


def _refuses_token(error: OrbitError) -> bool:
    return isinstance(error, Refused) and error.code == ErrorCode.UNAUTHENTICATED


async def together(*parts: Coroutine[Any, Any, None]) -> None:
    """Run coroutines until all have ended or one has failed. In that case, cancel the others and wait for them.

    Raises the first exception itself, not a group. Cancelling cancels all of them. An `asyncio.TaskGroup` would not
    work here: if a part fails at the same moment, it loses its own cancellation, and a session that should end would
    reconnect.
    """
    tasks = [asyncio.create_task(part, name="orbit-session") for part in parts]
    try:
        with idle():
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
    finally:
        await end(tasks)
    for task in tasks:
        failure = task.exception() if task in done and not task.cancelled() else None
        while isinstance(failure, BaseExceptionGroup):  # from a part that has its own group
            failure = failure.exceptions[0]
        if failure is not None:
            raise failure


async def end(tasks: Sequence[asyncio.Task[None]]) -> None:
    """Cancel the tasks and wait for all of them, even if this is cancelled; the cancellation is raised afterwards.

    Exceptions of the tasks are not raised here, and asyncio does not log them as never retrieved.
    """
    for task in tasks:
        task.cancel()
    cancelled = False
    while running := [task for task in tasks if not task.done()]:
        try:
            await asyncio.wait(running)
        except asyncio.CancelledError:
            cancelled = True
    for task in tasks:
        if not task.cancelled():
            task.exception()
    if cancelled:
        raise asyncio.CancelledError

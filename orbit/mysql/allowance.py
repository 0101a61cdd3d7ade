"""How many connections some lanes keep open together, for a program that shares an account's limit with others."""

from __future__ import annotations

import asyncio
import random
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, Never, Protocol, TypeVar

from orbit.backoff import backoff
from orbit.error_numbers import TOO_MANY_CONNECTIONS, TOO_MANY_USER_CONNECTIONS, USER_LIMIT_REACHED
from orbit.mysql.errors import Kind, NotCommitted, Stage

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

KEPT: Final = 2
"""So many unused connections stay open, so that a single event waits for no login: one to read, and one to write."""
SPARE_S: Final = 2.0
"""The others are closed when they have been unused for so long."""

_TOO_MANY: Final = frozenset({TOO_MANY_CONNECTIONS, TOO_MANY_USER_CONNECTIONS, USER_LIMIT_REACHED})
"""The server, or the account, has no connection left."""
_FIRST_PAUSE_S: Final = 0.02
_LONGEST_PAUSE_S: Final = 0.25

T = TypeVar("T")


class Member(Protocol):
    """What an allowance needs of a lane."""

    @property
    def connected(self) -> bool:
        """Whether it has a connection."""

    async def hang_up(self) -> None:
        """Close the connection. The next call opens another one."""


class Allowance:
    """At most `most` connections, or any number. Use it in one event loop. Its waits are safe to cancel.

    Only connections between two calls are closed, so this never changes the outcome of a transaction.
    """

    def __init__(self, most: int | None = None) -> None:
        self.most = sys.maxsize if most is None else most
        self.crowded = False
        """Whether the server or the account has ever had no connection left."""
        self._kept = KEPT
        self._turns = asyncio.Semaphore(self.most)
        self._busy: set[Member] = set()
        self._unused: dict[Member, float] = {}
        """Since when each lane with a connection is unused, oldest first."""

    async def enter(self, lane: Member, deadline: float) -> None:
        """Wait until the lane may have a connection, until `leave`. Safe to repeat. Raises NotCommitted."""
        if lane in self._busy:
            return
        await take_turn(self._turns, deadline)
        self._busy.add(lane)
        self._unused.pop(lane, None)
        while len(self._busy) + self._count_unused() > self.most:
            await self._close_oldest()

    def leave(self, lane: Member) -> None:
        """Record that the lane's call has ended."""
        if lane in self._busy:
            self._busy.remove(lane)
            self._unused[lane] = asyncio.get_running_loop().time()
            self._turns.release()

    async def connect(self, dial: Callable[[float], Awaitable[T]], deadline: float) -> T:
        """Call `dial`. While the server has no connection left, give up unused ones and try again.

        Even within the limit, the server counts a connection for a moment after it was closed. Half of the time is
        left for the transaction.
        """
        clock, failures = asyncio.get_running_loop().time, 0
        until = (clock() + deadline) / 2
        while True:
            try:
                return await dial(deadline)
            except NotCommitted as error:
                pause_s = backoff(failures, _FIRST_PAUSE_S, _LONGEST_PAUSE_S)
                self.crowded = self.crowded or error.errno in _TOO_MANY
                if error.errno not in _TOO_MANY or clock() + pause_s >= until:
                    raise
            if self._count_unused():
                await self._close_oldest()
            await asyncio.sleep(random.uniform(pause_s / 2, pause_s))  # noqa: S311 - spreads retries, guards nothing
            failures += 1

    @contextmanager
    def keeping_one_more(self) -> Iterator[None]:
        """Within this context, `close_spare` leaves one more unused connection open."""
        self._kept += 1
        try:
            yield
        finally:
            self._kept -= 1

    async def close_spare(self) -> Never:
        """Close the connections that a start or a burst has left, until this is cancelled."""
        clock = asyncio.get_running_loop().time
        while True:
            await asyncio.sleep(SPARE_S / 2)
            while self._count_unused() > self._kept and clock() - next(iter(self._unused.values())) >= SPARE_S:
                await self._close_oldest()

    def _count_unused(self) -> int:
        self._unused = {lane: since for lane, since in self._unused.items() if lane.connected}
        return len(self._unused)

    async def _close_oldest(self) -> None:
        oldest = next(iter(self._unused))
        del self._unused[oldest]
        await oldest.hang_up()


async def take_turn(turns: asyncio.Semaphore, deadline: float) -> None:
    """Acquire the semaphore, or raise NotCommitted at the deadline."""
    if not turns.locked():
        await turns.acquire()  # without the cost of a timer
        return
    try:
        async with asyncio.timeout_at(deadline):
            await turns.acquire()
    except TimeoutError:
        raise NotCommitted(None, Kind.RETRY, Stage.OPENING, "no lane was free in time") from None

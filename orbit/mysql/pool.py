"""A pool of lanes, for more callers than connections."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, Self, TypeVar

from orbit.backoff import backoff
from orbit.mysql.abandoned import AbandonedSessions, committing
from orbit.mysql.allowance import Allowance, take_turn
from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.errors import Kind, NotCommitted, unconfirmed_behind
from orbit.mysql.lane import CommitOutcome, Lane, Tally
from orbit.mysql.times import DEFAULT_TIMES, LaneTimes

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction

T = TypeVar("T")

_FIRST_PAUSE_S: Final = 0.01
_LONGEST_PAUSE_S: Final = 0.5
_AGAIN: Final = frozenset({Kind.RETRY, Kind.RECONNECT})


class Load(NamedTuple):
    """How many lanes of a pool run a transaction, how many a read, and how many are free."""

    writing: int
    reading: int
    free: int


class _Lanes:
    """The lanes of one kind. Callers get them in the order of their requests."""

    def __init__(self, lanes: list[Lane]) -> None:
        # Always use the last one, so that a pool with little work only uses a few connections, and the others can
        # close.
        self._free = lanes
        self._turns = asyncio.Semaphore(len(lanes))
        self._closed = False

    @property
    def free(self) -> int:
        return len(self._free)

    async def close(self) -> None:
        self._closed = True
        for lane in self._free:
            await lane.close()

    def discard(self) -> None:
        self._closed = True
        for lane in self._free:
            lane.discard()

    @asynccontextmanager
    async def acquire(self, budget_s: float) -> AsyncIterator[tuple[Lane, float]]:
        """Yield a free lane and the rest of the time limit."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + budget_s
        if self._closed:
            raise RuntimeError("the pool is closed")
        await take_turn(self._turns, deadline)
        lane = self._free.pop()
        try:
            yield lane, deadline - loop.time()
        finally:
            self._give_back(lane)

    def _give_back(self, lane: Lane) -> None:
        # Do not await here. Otherwise, a cancellation could hide a confirmed commit from the caller.
        self._free.append(lane)
        self._turns.release()
        if self._closed:
            lane.discard()


class LanePool:
    """At most `size` transactions at a time, and the same number of `read`s on separate connections.

    Callers get a lane in the order of their requests. The wait is part of their time limit. `tally` has the counts of
    all lanes. If one of them finds another primary, the others follow. Other lanes and pools of the program
    can join them with `hosts`. Those that only read would otherwise not notice an old primary that is cut off.

    If the server confirms no COMMIT, at most `3 * size` of its sessions are left waiting. After that, `run` raises
    NotCommitted until they have ended. `read` still works.
    """

    def __init__(
        self,
        dsn: DSN,
        size: int,
        times: LaneTimes = DEFAULT_TIMES,
        *,
        name: str,
        hosts: Hosts | None = None,
        allowance: Allowance | None = None,
    ) -> None:
        if size < 1:
            raise ValueError("a pool needs at least one lane")
        self.tally = Tally()
        self.hosts = Hosts(dsn.hosts) if hosts is None else hosts
        self.database = dsn.database
        self.size = size
        self._abandoned = AbandonedSessions(size, lambda budget_s: self.read(committing, budget_s=budget_s))
        self._make = partial(Lane, dsn, times=times, tally=self.tally, hosts=self.hosts, allowance=allowance)
        self._name = name
        self._times = times
        self._writers = _Lanes([self._make(name=f"{name}-{number}") for number in range(size)])
        self._readers = _Lanes([self._make(name=f"{name}-read-{number}", only_reads=True) for number in range(size)])

    @property
    def load(self) -> Load:
        """The use of the lanes now."""
        writing, reading = self.size - self._writers.free, self.size - self._readers.free
        return Load(writing, reading, 2 * self.size - writing - reading)

    @property
    def stalled(self) -> bool:
        """Whether nothing is written, because the server confirms no COMMIT."""
        return self._abandoned.refusing

    def separate(self, name: str, *, waits_s: float = 0.0, silence_s: int | None = None) -> Lane:
        """Return a new lane that only reads, for one user with its own connection. The pool does not close it.

        `waits_s` is added to the time limit of its statements, for those that wait on purpose. After `silence_s`
        without a statement or a ping, the server ends its session, and so releases its named locks.
        """
        times = replace(self._times, statement_s=self._times.statement_s + waits_s)
        times = times if silence_s is None else replace(times, wait_timeout_s=silence_s)
        return self._make(name=f"{self._name}-{name}", only_reads=True, times=times)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def run(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        """Call `Lane.run` on a free lane, with the same exceptions."""
        deadline = asyncio.get_running_loop().time() + budget_s
        async with self._writers.acquire(budget_s) as (lane, _):
            await self._abandoned.admit(_left(deadline))
            try:
                return await lane.run(work, budget_s=_left(deadline))
            except BaseException as error:
                unconfirmed = unconfirmed_behind(error)
                if (
                    lane.last_outcome is CommitOutcome.UNCONFIRMED
                    and unconfirmed is not None
                    and unconfirmed.errno is None
                ):
                    self._abandoned.add(unconfirmed.connection_id)
                raise

    async def read(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        """Call `Lane.read` on a free lane that only reads, with the same exceptions. `work` cannot lock rows."""
        async with self._readers.acquire(budget_s) as (lane, left_s):
            return await lane.read(work, budget_s=left_s)

    async def run_again(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        """Call `run`, and repeat it after NotCommitted of kind RETRY or RECONNECT, within `budget_s`.

        `work` may run several times, but only the last one is committed. After CommitUnconfirmed, this never repeats:
        only the caller knows whether its transaction can detect that it was already committed.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + budget_s
        failures = 0
        while True:
            try:
                return await self.run(work, budget_s=deadline - loop.time())
            except NotCommitted as failure:
                pause_s = backoff(failures, _FIRST_PAUSE_S, _LONGEST_PAUSE_S)
                delay = random.uniform(0, pause_s)  # noqa: S311 - spreads retries, guards nothing
                if failure.kind not in _AGAIN or loop.time() + delay >= deadline:
                    raise
            await asyncio.sleep(delay)
            failures += 1

    async def close(self) -> None:
        """Close the free lanes now, and the others when they are returned. Safe to repeat and to cancel."""
        try:
            await self._writers.close()
            await self._readers.close()
        finally:
            self._writers.discard()
            self._readers.discard()


def _left(deadline: float) -> float:
    return deadline - asyncio.get_running_loop().time()

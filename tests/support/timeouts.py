"""Lets a test decide when a time limit ends.

A limit that is short enough to wait for also governs healthy operations, and a busy machine then misses it. So a test
keeps every limit long. When its fault has fired, it ends the one limit that the fault is meant to exceed:

    async with timing_out(times.commit_s, after=armed):
        with pytest.raises(CommitUnconfirmed):
            await store.apply(event)

A limit is known by its length, so the test also proves which setting governs the operation. Give it a length that no
other limit has. This ends timers of the test's event loop, such as `asyncio.timeout` and `loop.call_later`; no clock
moves. For code that reads the lease clock, see `suspension.py`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import asynccontextmanager, nullcontext
from typing import TYPE_CHECKING, NamedTuple

from tests.support.processes.waiting import DEADLINE_S
from toxiproxy.common.faults import DarkLink, DelayCommitOk, End, HoldCommit, SilentConnect

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from contextlib import AbstractAsyncContextManager

    from toxiproxy.common.faults import Armed

_ROUNDING_S = 1e-6


class Timer(NamedTuple):
    handle: asyncio.TimerHandle
    readings: tuple[float, ...]
    """The last times that were read from the loop's clock, the newest at the end."""
    is_deadline: bool
    """Whether it was given its end, as `asyncio.timeout` does it, and not its length, as `asyncio.sleep` does it."""

    def lasts(self, seconds: float) -> bool:
        end = self.handle.when()
        # Only an exact match shows that the end was computed from a reading. After a stall, an older one has any age.
        if any(abs(end - now - seconds) < _ROUNDING_S for now in self.readings):
            return True
        # A budget is handed on as the time that is left of it, so its deadline is a little nearer. A pause gets no such
        # allowance: a node's background work pauses for random times, which would now and then pass for the limit.
        return self.is_deadline and 0.95 * seconds <= end - self.readings[-1] <= seconds

    def end(self) -> None:
        self.handle._run()
        self.handle.cancel()


class RecordingLoop(asyncio.SelectorEventLoop):
    """An event loop that knows its running timers."""

    def __init__(self, selector=None) -> None:
        self._readings: deque[float] = deque(maxlen=3)
        self._timers: list[Timer] = []
        self._forget_at = 0
        super().__init__(selector)

    def time(self) -> float:
        self._readings.append(now := super().time())
        return now

    def call_at(self, when, callback, *args, context=None):
        handle = super().call_at(when, callback, *args, context=context)
        self._record(Timer(handle, tuple(self._readings), is_deadline=True))
        return handle

    def call_later(self, delay, callback, *args, context=None):
        now = self.time()
        handle = super().call_at(now + delay, callback, *args, context=context)
        self._record(Timer(handle, (now,), is_deadline=False))
        return handle

    def _record(self, timer: Timer) -> None:
        if len(self._timers) > self._forget_at:
            self._forget_at = 2 * len(self.timers()) + 100
        self._timers.append(timer)

    def timers(self) -> list[Timer]:
        now = super().time()
        self._timers = [one for one in self._timers if not one.handle.cancelled() and one.handle.when() > now]
        return self._timers


async def time_limit_runs(seconds: float, *, count: int = 1) -> list[Timer]:
    """Wait until exactly `count` time limits of this length are running."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, RecordingLoop)
    give_up_at = loop.time() + DEADLINE_S
    while len(found := [one for one in loop.timers() if one.lasts(seconds)]) != count:
        assert loop.time() < give_up_at, f"{len(found)} limits of {seconds} s are running instead of {count}: {found}"
        await asyncio.sleep(0.002)
    return found


async def time_out(seconds: float, *, count: int = 1) -> None:
    """Wait until exactly `count` time limits of this length are running, and end them.

    Call it when the operation is known to be stuck. Healthy operations with the same limit then end by themselves.
    """
    for one in await time_limit_runs(seconds, count=count):
        one.end()


async def fast_forward(seconds: float) -> None:
    """End every timer that would end within this time, and let tasks do all that needs no socket and no thread.

    What has happened afterwards happens within that time, on any machine. Timers that begin meanwhile are not ended.
    """
    loop = asyncio.get_running_loop()
    assert isinstance(loop, RecordingLoop)
    horizon = loop.time() + seconds
    for one in sorted(loop.timers(), key=lambda one: one.handle.when()):
        if one.handle.when() <= horizon and not one.handle.cancelled():
            one.end()
    await turns()


async def turns() -> None:
    """Let tasks do all that needs no socket, no thread and no time."""
    for _ in range(100):
        await asyncio.sleep(0)


@asynccontextmanager
async def timing_out(seconds: float, *, after: Armed | asyncio.Event, count: int = 1) -> AsyncIterator[None]:
    """While the body runs, call `time_out` as soon as a fault has fired or an event is set. Fails if it never could."""

    async def trigger() -> None:
        await (after.wait() if isinstance(after, asyncio.Event) else after.wait(DEADLINE_S))
        await time_out(seconds, count=count)

    triggering = asyncio.create_task(trigger(), name="timing-out")
    try:
        yield
        assert triggering.done(), f"the operation ended, but not by its limit of {seconds} s"
        triggering.result()
    finally:
        triggering.cancel()
        await asyncio.gather(triggering, return_exceptions=True)


def timing_out_if_silent(seconds: float, armed: Armed) -> AbstractAsyncContextManager[None]:
    """`timing_out` for a fault of the MySQL proxy that leaves its client waiting. Other faults end the call at once."""
    fault = armed.fault
    silent = isinstance(fault, DarkLink | DelayCommitOk | HoldCommit | SilentConnect)
    return timing_out(seconds, after=armed) if silent or getattr(fault, "end", None) is End.SILENCE else nullcontext()

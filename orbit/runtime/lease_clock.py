"""A clock for leases. It goes on while the machine is suspended, as Orbit's clock does.

On Linux, `time.monotonic()` and the timers of an event loop stand still meanwhile. So a worker on a laptop that has
slept would continue with tasks that others have got long ago. Until the machine is suspended for the first time, this
clock equals `time.monotonic()`.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Final

LOOK_S: Final = 1.0
"""The longest time after which an alarm notices that the machine was suspended."""

_NOISE_S: Final = 0.001
"""The two clocks are not read at the same moment."""


def _clock() -> Callable[[], float]:
    try:
        # On macOS, this one goes on during sleep, at the rate of time.monotonic().
        clock = getattr(time, "CLOCK_MONOTONIC_RAW" if sys.platform == "darwin" else "CLOCK_BOOTTIME")
        time.clock_gettime(clock)
    except (AttributeError, OSError):  # another system, or an emulated one
        return time.monotonic
    return partial(time.clock_gettime, clock)


_boottime = _clock()
# If the process is interrupted between the two readings, the difference is too small.
_APART_S: Final = max(_boottime() - time.monotonic() for _ in range(5))


def suspended_s() -> float:
    """Return for how long the machine has been suspended since this process began."""
    apart_s = _boottime() - _APART_S - time.monotonic()
    return apart_s if apart_s > _NOISE_S else 0.0


def now() -> float:
    """Return the time in seconds."""
    return time.monotonic() + suspended_s()


def to_monotonic(moment: float) -> float:
    """Convert a time of this clock into one of `time.monotonic()`. It is right until the machine is suspended."""
    return moment - suspended_s()


def from_monotonic(moment: float) -> float:
    """Convert a time of `time.monotonic()` into one of this clock."""
    return moment + suspended_s()


def monotonic_that_goes_on() -> Callable[[], float]:
    """Return a clock that equals `time.monotonic()` now, and also goes on while the machine is suspended."""
    before_s = suspended_s()
    return lambda: now() - before_s


async def sleep(seconds: float) -> None:
    """Wait like `asyncio.sleep`, but count the time for which the machine is suspended. Safe to cancel."""
    over = asyncio.Event()
    alarm = Alarm(now() + seconds, over.set)
    try:
        await over.wait()
    finally:
        alarm.cancel()


class Alarm:
    """Calls `ring` in the event loop at a time of this clock, or at most `LOOK_S` after the machine has woken up."""

    def __init__(self, moment: float, ring: Callable[[], object]) -> None:
        self._moment = moment
        self._ring = ring
        self._loop = asyncio.get_running_loop()
        self._set(moment - now())

    def cancel(self) -> None:
        """Do not call `ring` any more. Safe to repeat."""
        self._timer.cancel()

    def _set(self, left_s: float) -> None:
        self._timer = self._loop.call_later(min(left_s, LOOK_S), self._look)

    def _look(self) -> None:
        left_s = self._moment - now()
        if left_s > 0:
            self._set(left_s)
        else:
            self._ring()

"""The clock by which the handler's calls in a transaction are timed. It stands still while they wait for their turn."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from orbit.mysql.times import DEFAULT_TIMES

LONGEST_WAIT_S: Final = 2 * DEFAULT_TIMES.row_lock_s + 0.25
"""MySQL ends the waits for the turn and for a name before this."""


class CallClock:
    """Begins with the loop's time, and falls behind it by `waited_s`."""

    def __init__(self) -> None:
        self._loop_time = asyncio.get_running_loop().time
        self._stopped_at: float | None = None
        self._limits: list[asyncio.Timeout] = []
        self._ends: dict[asyncio.Timeout, float] = {}
        """When each limit would have expired without the present wait."""
        self.waited_s = 0.0

    @property
    def is_stopped(self) -> bool:
        return self._stopped_at is not None

    def now(self) -> float:
        return (self._loop_time() if self._stopped_at is None else self._stopped_at) - self.waited_s

    def to_loop_time(self, time: float) -> float:
        return time + self.waited_s

    @contextmanager
    def governing(self, *limits: asyncio.Timeout | None) -> Iterator[None]:
        """Move these time limits by the seconds of each wait."""
        self._limits = [limit for limit in limits if limit is not None]
        try:
            yield
        finally:
            self._limits, self._ends = [], {}

    def stop(self) -> None:
        """Begin a wait, unless there is one. No limit expires in its first LONGEST_WAIT_S."""
        if self._stopped_at is None:
            self._stopped_at = self._loop_time()
            self._ends = {limit: when for limit in self._limits if (when := limit.when()) is not None}
            for limit, when in self._ends.items():
                _reschedule(limit, max(when, self._stopped_at + LONGEST_WAIT_S))

    def start(self) -> None:
        """End the wait, if there is one."""
        if self._stopped_at is not None:
            took_s, self._stopped_at = self._loop_time() - self._stopped_at, None
            self.waited_s += took_s
            for limit, when in self._ends.items():
                _reschedule(limit, when + took_s)


def _reschedule(limit: asyncio.Timeout, when: float) -> None:
    if not limit.expired() and when != limit.when():
        limit.reschedule(when)

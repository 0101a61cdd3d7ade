"""The clock by which the handler's calls in a transaction are timed. It stands still while they wait for their turn."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

LONGEST_WAIT_S: Final = 20
"""The longest wait for a turn in one try. With the call, it fits into a lease, and does not look like a hang."""


class CallClock:
    """Begins with the loop's time, and falls behind it by `waited_s`. All waits together last at most `patience_s`."""

    def __init__(self, patience_s: float = LONGEST_WAIT_S) -> None:
        self._loop_time = asyncio.get_running_loop().time
        self._patience_s = min(patience_s, LONGEST_WAIT_S)
        self._stopped_at: float | None = None
        self._moved_s = 0.0
        self._limits: list[asyncio.Timeout] = []
        self.waited_s = 0.0

    @property
    def is_stopped(self) -> bool:
        return self._stopped_at is not None

    @property
    def next_wait_s(self) -> int:
        """How long MySQL may let the next wait last. It only takes whole seconds."""
        return max(1, math.floor(self._patience_s - self.waited_s))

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
            self._limits = []

    def stop(self) -> None:
        """Begin a wait. The limits still expire if MySQL does not end it in time."""
        self._stopped_at, self._moved_s = self._loop_time(), self.next_wait_s
        self._move(self._moved_s)

    def start(self) -> None:
        """End the wait, if there is one."""
        if self._stopped_at is not None:
            took_s, self._stopped_at = self._loop_time() - self._stopped_at, None
            self.waited_s += took_s
            self._move(took_s - self._moved_s)

    def _move(self, seconds: float) -> None:
        for limit in self._limits:
            if (when := limit.when()) is not None and not limit.expired():
                limit.reschedule(when + seconds)

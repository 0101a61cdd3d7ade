"""Measures how long results wait for earlier ones, and which type of task takes that time. No I/O."""

from __future__ import annotations

import math
from collections import defaultdict
from typing import Final, NamedTuple

IDLE_S: Final = 1.0
"""If the line was empty for so long, the receiver had caught up."""
DECAY: Final = 0.8
"""With each reading, earlier times keep so much of their weight."""

_NEGLIGIBLE_S: Final = 0.001


class LagCause(NamedTuple):
    """What takes the line's time: the calls for a type of task, whose function is at `line`."""

    task_type: str
    line: str


OTHER_SESSION: Final = LagCause("", "")
"""The line waits for a lock of another session."""


class Lag(NamedTuple):
    seconds: float
    cause: LagCause


class LagMeter:
    """Times are those of the lease clock."""

    def __init__(self) -> None:
        self._busy_since = self._active_at = -math.inf
        self._seconds: defaultdict[LagCause, float] = defaultdict(float)

    def note_arrival(self, now: float, *, was_empty: bool) -> None:
        if was_empty and now - self._active_at > IDLE_S:
            self._busy_since = now
            self._seconds.clear()

    def note_time(self, cause: LagCause, seconds: float, now: float) -> None:
        self._active_at = now
        self._seconds[cause] += seconds

    def read(self, age_s: float, running: LagCause, running_s: float, now: float) -> Lag:
        """Return the lag of the oldest result, which is `age_s` old, and what has lately taken the most time.

        The time before the receiver got busy is not counted, because no call has caused it.
        """
        seconds = self._seconds | {running: self._seconds[running] + running_s}
        cause = max(seconds, key=seconds.__getitem__)
        kept = {one: DECAY * took_s for one, took_s in self._seconds.items() if took_s > _NEGLIGIBLE_S}
        self._seconds = defaultdict(float, kept)
        return Lag(max(0.0, min(age_s, now - self._busy_since)), cause)

"""Celery's `rate_limit`: a worker starts the tasks of one name at least an interval apart. No clock, no I/O.

Celery's worker keeps early tasks in its memory. Here, an early task goes back to Orbit until its turn, so that it needs
no slot. It does not come back exactly on time, and perhaps to another worker, so the interval is checked again then.
"""

from __future__ import annotations

import math
from dataclasses import dataclass


@dataclass(slots=True)
class Pace:
    """The starts and turns of one task's name in one worker."""

    interval_s: float
    next_start: float = -math.inf
    next_turn: float = -math.inf

    def has_line(self, now: float) -> bool:
        """Whether tasks wait for their turns. A new task must not overtake them."""
        return now < self.next_turn

    def wait_s(self, now: float) -> float:
        """Return how long it is until a task may start."""
        return max(0.0, self.next_start - now)

    def take_start(self, now: float) -> float:
        """Reserve the next start, and return the seconds until then."""
        wait_s = self.wait_s(now)
        self.next_start = now + wait_s + self.interval_s
        return wait_s

    def take_turn(self, now: float) -> float:
        """Reserve the turn at the end of the line, and return the seconds until then."""
        turn = max(now, self.next_start, self.next_turn)
        self.next_turn = turn + self.interval_s
        return turn - now

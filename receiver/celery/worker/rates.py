"""Celery's `rate_limit`: a worker starts the tasks of one name at least an interval apart. No clock, no I/O.

Celery's worker keeps early tasks in its memory. Here, an early task goes back to Orbit until its turn, so that it needs
no slot. It does not come back exactly on time, and perhaps to another worker, so the interval is checked again then.

Nobody tells a worker that the tasks in its line are cancelled, revoked or taken by another one. So a line only counts
while its tasks come back: a start that stays unused ends it, and a task that has a turn in it renews it.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from kombu.utils.functional import LRUCache

ROUND_TRIP_S: Final = 1.0
"""Orbit cannot bring a task back sooner than this, nor more exactly."""
_MAX_REMEMBERED_TASKS: Final = 100_000
"""The tasks of one name that can renew their line."""


@dataclass(slots=True)
class _Backlog:
    next_turn: float = -math.inf


class RateLimiter:
    """The starts and turns of one task's name in one worker."""

    def __init__(self, interval_s: float) -> None:
        self.interval_s = interval_s
        self._next_start = -math.inf
        self._backlog = _Backlog()
        self._backlog_by_task: dict[str, _Backlog] = LRUCache(_MAX_REMEMBERED_TASKS)

    def arrive(self, task_id: str, now: float) -> bool:
        """Note a task that wants to start, and return whether it had a turn here."""
        if now >= self._next_start + ROUND_TRIP_S:
            self._backlog = _Backlog()
        task_backlog = self._backlog_by_task.pop(task_id, None)
        if task_backlog and task_backlog.next_turn > self._backlog.next_turn:
            self._backlog = task_backlog  # only some of its tasks are gone, or all slots were busy
        return task_backlog is not None

    def has_backlog(self, now: float) -> bool:
        """Whether tasks wait for their turns. A new task must not overtake them."""
        return now < self._backlog.next_turn

    def wait_s(self, now: float) -> float:
        """Return how long it is until a task may start."""
        return max(0.0, self._next_start - now)

    def reserve_start(self, now: float) -> float:
        """Reserve the next start, and return the seconds until then."""
        wait_s = self.wait_s(now)
        self._next_start = now + wait_s + self.interval_s
        return wait_s

    def postpone(self, task_id: str, now: float, *, is_new: bool) -> float:
        """Return the seconds until an early task shall come back. As a rule, it gets the turn at the end of the line.

        A new task joins no long line yet. It comes back when the next start has shown whether that line still exists.
        """
        turn = max(now, self._next_start, self._backlog.next_turn)
        recheck_s = self.wait_s(now) + ROUND_TRIP_S
        if is_new and recheck_s < turn - now:
            return recheck_s
        self._backlog.next_turn = turn + self.interval_s
        self._backlog_by_task[task_id] = self._backlog
        return turn - now

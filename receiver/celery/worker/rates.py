"""Celery's `rate_limit`: decide when a worker may start the next task of one name. No clock, and no I/O.

Two starts must be at least an interval apart. Celery's own worker keeps tasks that are too early in its memory. Our
worker's module `gate` sends such a task back to Orbit with a delay instead, so that it takes up none of the worker's
capacity. The time at which it is to come back is its *turn*, and the tasks that have been given turns form the
*backlog*. A task does not come back exactly on time, and perhaps to another worker, so the interval is checked again
then.

Nobody tells a worker if the tasks in its backlog were cancelled, revoked or taken by another worker, and new tasks
should not wait behind turns that nobody uses. So if a task could have started and none has come, the limiter assumes
that the backlog is gone, and begins an empty one. If a task of the old backlog then arrives after all, that backlog
counts again.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from kombu.utils.functional import LRUCache

ROUND_TRIP_S: Final = 1.0
"""The shortest time in which a postponed task comes back from Orbit, and also how late it can be for its turn."""
_MAX_REMEMBERED_TASKS: Final = 100_000


@dataclass(slots=True)
class _Backlog:
    """Only the first free turn after all its tasks is kept, and not the tasks."""

    next_turn: float = -math.inf


class RateLimiter:
    """The rate limit of one task name in one worker. `now` is always a monotonic time in seconds."""

    def __init__(self, interval_s: float) -> None:
        self.interval_s = interval_s
        self._next_start = -math.inf
        self._backlog = _Backlog()
        self._backlog_by_task: dict[str, _Backlog] = LRUCache(_MAX_REMEMBERED_TASKS)

    def arrive(self, task_id: str, now: float) -> bool:
        """Note a task that wants to start, and return whether this limiter had given it a turn."""
        # A task could have started a while ago, and none has. So the backlog seems to be gone.
        if now >= self._next_start + ROUND_TRIP_S:
            self._backlog = _Backlog()
        task_backlog = self._backlog_by_task.pop(task_id, None)
        if task_backlog and task_backlog.next_turn > self._backlog.next_turn:
            # This task's backlog was dropped too soon: only some of its tasks are gone, or the worker was busy.
            self._backlog = task_backlog
        return task_backlog is not None

    def has_backlog(self, now: float) -> bool:
        """Whether tasks wait for their turns. A new task must not overtake them."""
        return now < self._backlog.next_turn

    def wait_s(self, now: float) -> float:
        return max(0.0, self._next_start - now)

    def reserve_start(self, now: float) -> float:
        """Reserve the next start, and return the seconds until then."""
        wait_s = self.wait_s(now)
        self._next_start = now + wait_s + self.interval_s
        return wait_s

    def postpone(self, task_id: str, now: float, *, is_new: bool) -> float:
        """Return the seconds until an early task shall come back. As a rule, it gets the turn after the whole backlog.

        There is one exception, for a task that comes for the first time (`is_new`) and would have to wait long. The
        backlog before it may be gone already. So it gets no turn yet, and comes back just after the next possible
        start, when `arrive` can tell whether that backlog still exists.
        """
        turn = max(now, self._next_start, self._backlog.next_turn)
        recheck_s = self.wait_s(now) + ROUND_TRIP_S
        if is_new and recheck_s < turn - now:
            return recheck_s
        self._backlog.next_turn = turn + self.interval_s
        self._backlog_by_task[task_id] = self._backlog
        return turn - now

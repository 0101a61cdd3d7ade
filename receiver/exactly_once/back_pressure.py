"""Back-pressure for `exactly_once` tasks: keep their backlog in Orbit, where queues take turns and can be paused.

Handing a payload back is much faster than most bodies, so the backlog would pile up at the receiver.

So a task keeps its worker slot, and its report to Orbit waits, while the receiver of this process has two *rounds* of
work: one that runs, and one that is ready. In a round, each of the receiver's connections runs one slow body, or short
ones that together take `BATCH_TARGET_S` (0.25 s).
So a body counts with its mean duration, but at most with that time.

Two sets of bodies are counted separately, and a task waits if either has reached the limit:

- `_sent_bodies`: those that this worker has handed back. Orbit can deliver one to the receiver of another process, and
  this one never learns of that. So an entry expires after the time that two rounds would take here. A worker therefore
  adds about as much work as its own receiver can do.
- `_received_bodies`: those that have arrived at this receiver, from any worker. A body that fails goes back to Orbit,
  and is not counted when it is delivered again.

A worker may always have one body under way, so nothing that happens to a receiver can block its slots for good. All of
this only decides when a report is sent. No guarantee depends on it.
"""

from __future__ import annotations

import asyncio
import threading
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.celery_names import CARRIERS, TASK_LABEL
from orbit.protocol.marker import awaits_body
from receiver.core.inbox.sizing import BATCH_TARGET_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.events.event import Event
    from orbit.protocol.worker.assignment import AssignedTask

_ROUNDS: Final = 2
_SMOOTHING: Final = 1 / 8
"""The weight of the newest call in a task's mean duration, so that one quick call does not let a backlog through."""
_POLL_S: Final = BATCH_TARGET_S / 10


class _PendingBody(NamedTuple):
    name: str
    since: float


class BackPressure:
    """Limits the pending bodies of a receiver that runs this many `transactions` at once.

    The worker's thread calls `try_send` and `wait_to_send`. The receiver's thread calls `arrived`, `called` and `left`,
    because this object observes its queue of results.
    """

    def __init__(self, transactions: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._limit_s = _ROUNDS * transactions * BATCH_TARGET_S
        self._clock = clock
        self._waiter_lock = asyncio.Lock()
        self._waiting = 0
        self._lock = threading.Lock()
        self._sent_bodies: dict[str, _PendingBody] = {}
        self._received_bodies: dict[str, _PendingBody] = {}
        self._mean_duration_s: dict[str, float] = {}

    def try_send(self, task: AssignedTask) -> bool:
        """Count a task as handed back and return True, unless it must wait. It never overtakes one that is waiting."""
        return not self._waiting and self._try_reserve(task)

    async def wait_to_send(self, task: AssignedTask) -> None:
        """Wait in line until there is room, and count the task as handed back. Safe to cancel."""
        self._waiting += 1
        try:
            async with self._waiter_lock:
                while not self._try_reserve(task):  # noqa: ASYNC110 - time alone also makes room
                    await asyncio.sleep(_POLL_S)
        finally:
            self._waiting -= 1

    def arrived(self, event: Event) -> None:
        if awaits_body(event.task_id, event.result):
            with self._lock:
                self._received_bodies[event.task_id] = _PendingBody(_task_name(event), self._clock())

    def called(self, event: Event, took_s: float) -> None:
        """Update the mean duration of a task's body after a call, whether that has returned or failed."""
        with self._lock:
            if (body := self._received_bodies.get(event.task_id)) is not None:
                mean_s = self._duration_s(body)
                self._mean_duration_s[body.name] = mean_s + _SMOOTHING * (took_s - mean_s)

    def left(self, event: Event) -> None:
        with self._lock:
            self._received_bodies.pop(event.task_id, None)
            self._sent_bodies.pop(event.task_id, None)

    def _try_reserve(self, task: AssignedTask) -> bool:
        with self._lock:
            now = self._clock()
            self._sent_bodies = {
                task_id: body for task_id, body in self._sent_bodies.items() if not self._is_overdue(body, now)
            }
            if self._sent_bodies and (
                self._is_full(self._sent_bodies, now) or self._is_full(self._received_bodies, now)
            ):
                return False
            self._sent_bodies[task.task_id] = _PendingBody(_task_name(task), now)
            return True

    def _is_full(self, bodies: dict[str, _PendingBody], now: float) -> bool:
        return sum(self._weight_s(body, now) for body in bodies.values()) >= self._limit_s

    def _weight_s(self, body: _PendingBody, now: float) -> float:
        return BATCH_TARGET_S if self._is_overdue(body, now) else min(self._duration_s(body), BATCH_TARGET_S)

    def _is_overdue(self, body: _PendingBody, now: float) -> bool:
        return now - body.since > _ROUNDS * max(self._duration_s(body), BATCH_TARGET_S)

    def _duration_s(self, body: _PendingBody) -> float:
        """A task counts as slow until its calls show otherwise."""
        return self._mean_duration_s.get(body.name, BATCH_TARGET_S)


def _task_name(task: AssignedTask | Event) -> str:
    """The task's own name is in a label if one handler runs many tasks, as Celery's does."""
    handler = task.handler or ""
    return task.labels.get(TASK_LABEL, handler) if handler in CARRIERS else handler

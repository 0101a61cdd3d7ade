"""Decides which results step aside from the line, and when they may join it again. No I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event

RETRY_SHARE: Final = 1 / 4
"""While other results wait, retries that fail get at most so much of the time."""
TIMEOUTS_IN_A_ROW: Final = 3
"""After so many, the results of that type step aside without a call."""
MEMORY_S: Final = 60.0
"""For so long, a receiver remembers that a type hangs, or that nobody has taken a result over."""

_MAX_TYPES: Final = 10_000


class RetryBudget:
    """Keeps the retries of failed results from holding up the others."""

    def __init__(self) -> None:
        self.next_at = -math.inf

    def note_failure(self, took_s: float, now: float) -> None:
        """Note a retry that has failed while other results were waiting."""
        self.next_at = max(self.next_at, now) + took_s * (1 / RETRY_SHARE - 1)


class CircuitBreaker:
    """Knows the types of task whose calls all hang, as when a service is down. Only their retries are called."""

    def __init__(self) -> None:
        self._timeouts: dict[str | None, tuple[frozenset[str], float]] = {}
        """For each type, the first tasks that have timed out in a row, and the time of the last timeout."""

    def __bool__(self) -> bool:
        """Whether the last call of any type has timed out."""
        return bool(self._timeouts)

    def note_timeout(self, event: Event, now: float, *, is_retry: bool) -> None:
        """Only new results count, because one that always hangs says nothing about the others."""
        if len(self._timeouts) > _MAX_TYPES:
            self._timeouts.clear()
        task_ids = self._task_ids(event, now)
        if not is_retry and len(task_ids) < TIMEOUTS_IN_A_ROW:
            task_ids |= {event.task_id}
        self._timeouts[event.handler] = task_ids, now

    def note_return(self, event: Event) -> None:
        self._timeouts.pop(event.handler, None)

    def is_open(self, event: Event, now: float) -> bool:
        return len(self._task_ids(event, now)) >= TIMEOUTS_IN_A_ROW

    def _task_ids(self, event: Event, now: float) -> frozenset[str]:
        task_ids, at = self._timeouts.get(event.handler, (frozenset(), now))
        return task_ids if now - at < MEMORY_S else frozenset()


class HandOvers:
    """A result of an unknown type is first left to the other receivers, because one may have a newer release."""

    def __init__(self) -> None:
        self._event_id = ""
        self._next_at = -math.inf

    def is_due(self, event: Event, now: float) -> bool:
        """Return false if the last one has come back, so that such results step aside instead."""
        if event.event_id == self._event_id:
            self._event_id, self._next_at = "", now + MEMORY_S
        return now >= self._next_at

    def note(self, event: Event) -> None:
        self._event_id = event.event_id

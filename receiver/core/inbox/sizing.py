"""Chooses how many events share a transaction. No I/O.

A batch saves round trips and commits, but keeps the row locks of its first call until its last one has returned, and
takes them in no particular order. The application waits for these rows, and can lose a deadlock against the batch.

So there is one rule for every kind of function: a batch may hold locks for HOLD_TARGET_S longer than a single event
would. What shared work takes even for one event is its *base time*. That has the round trips of a batch function or of
queued statements, and no smaller batch would shorten it.

Only a transaction that commits is measured. So each type of task begins with single events, which BATCH_LIMIT_S does
not interrupt, and returns to them after an interruption.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from receiver.core.inbox.calls.run import BATCH_LIMIT_S
from receiver.core.inbox.decision import LARGEST_BATCH

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.protocol.events.event import Event
    from receiver.core.inbox.calls.run import HandlerCalls, Span

HOLD_TARGET_S: Final = 0.025
"""About what a web request takes, so a wait for a batch does not stand out. The batch's own waits for locks count, so
batches shrink when their rows are busy."""
BATCH_TARGET_S: Final = BATCH_LIMIT_S / 4
"""The target for a batch's time without locks. Such time delays no request, so it only has to stay below the limit."""
COMMITS_TO_DOUBLE: Final = 256
"""The commits that make up for one deadlock. Where size causes deadlocks, they settle at one in so many batches."""

_DECAY: Final = 7 / 8
"""How much of the earlier batches still counts after each new one, so that one wait for a lock does not decide."""
_OVERRUNS_TO_MEASURE: Final = 32
"""After so many batches above the target, an event runs alone to measure the base time, which a backlog never shows."""
_SINGLES_AFTER_PAIR: Final = 16
"""If a batch function cannot even take two events in time, so many run alone. Only a try shows whether it can again."""
_MAX_TYPES: Final = 10_000
"""Anybody who submits a task chooses its type, so the times by type need a bound."""


class DeadlockLimit:
    """The most events that the handler may get in a transaction. A deadlock halves it, and commits raise it slowly."""

    def __init__(self, largest: int = LARGEST_BATCH) -> None:
        self._largest = largest
        self._limit = float(largest)

    @property
    def events(self) -> int:
        return math.floor(self._limit)

    def note_deadlock(self, batch_size: int) -> None:
        """Fall to half the size of the victim. Further victims that began before it lower nothing twice."""
        self._limit = max(1.0, min(self._limit, batch_size / 2))

    def note_commit(self) -> None:
        """Grow after a transaction in which the handler has run."""
        self._limit = min(self._largest, self._limit * 2 ** (1 / COMMITS_TO_DOUBLE))


@dataclass(slots=True)
class _Cost:
    """What recent events of one type have used of the target."""

    events: float = 0.0
    seconds: float = 0.0
    base_s: float = 0.0
    overruns_left: int = 1
    singles_left: int = 0
    each_s: float = 0.0
    """The time of the latest transaction's calls and statements, divided by its events."""

    @property
    def largest_batch(self) -> int:
        if self.overruns_left <= 0 or self.each_s >= BATCH_LIMIT_S:
            return 1
        # Small batches say little about much larger ones.
        size = max(1, 2 * self.events)
        if self.seconds:
            size = min(size, 1 + HOLD_TARGET_S * self.events / self.seconds)
        return int(size)

    def note(self, events: int, spans: Sequence[tuple[Span, int]], *, is_only_type: bool) -> None:
        """Add a transaction with so many events of this type. Each span comes with its number of them."""
        seconds = sum(_weighted_s(span) * count / len(span.events) for span, count in spans if not span.is_shared)
        shared = [(span, count) for span, count in spans if span.is_shared]
        shared_s = sum(_weighted_s(span) for span, _ in shared)
        if all(len(span.events) == 1 for span, _ in shared):
            self.base_s, self.overruns_left = shared_s / events, _OVERRUNS_TO_MEASURE
        elif shared_s < self.base_s:
            # The single event has been unlucky, or this batch lucky. Taking the least would shrink batches under load.
            self.base_s = (self.base_s + shared_s) / 2
        else:
            self.overruns_left -= shared_s - self.base_s > HOLD_TARGET_S
            seconds += (shared_s - self.base_s) * max(count / len(span.events) for span, count in shared)
        if self.singles_left:
            self.singles_left -= 1
        else:
            # A batch function's first event only shows its base time, and nothing about what further ones would add.
            # Among other types it counts all the same, or their common batches could never grow.
            first_call, _ = spans[0]
            informative = events - 1 if first_call.is_shared and is_only_type else events
            self.events = max(1.0, _DECAY * self.events + informative)
            self.seconds = _DECAY * self.seconds + seconds
        self.each_s = sum(_total_s(span) * count / len(span.events) for span, count in spans) / events

    def note_failure(self) -> None:
        """Count the earlier events only half, which shrinks large batches: a failure undoes all calls before it."""
        self.events /= 2
        self.seconds /= 2

    def note_interruption(self, events_of_call: int) -> None:
        """Forget the earlier events, because the function is no longer as quick as it was for them."""
        self.events = self.seconds = 0.0
        if events_of_call == 2:
            self.singles_left += _SINGLES_AFTER_PAIR


def _weighted_s(span: Span) -> float:
    return span.locked_s + span.unlocked_s * HOLD_TARGET_S / BATCH_TARGET_S


def _total_s(span: Span) -> float:
    return span.locked_s + span.unlocked_s


_UNMEASURED: Final = _Cost()


class BatchSizer:
    """Measures how fast the handler is for each type of task, and says from that how much of a batch an event fills."""

    def __init__(self, largest: int) -> None:
        self.deadlock_limit = DeadlockLimit(largest)
        self.commits = 0
        """The transactions in which the handler has run."""
        self._by_type: defaultdict[str | None, _Cost] = defaultdict(_Cost)

    def largest_batch(self, event: Event) -> int:
        """Return how many events like this one, which has a function, make a full batch."""
        return min(self.deadlock_limit.events, self._cost_of(event).largest_batch)

    def update(self, calls: HandlerCalls, error: Exception | None) -> None:
        if error is None and calls.spans:
            self._note(calls.spans)
            self.deadlock_limit.note_commit()
            self.commits += 1
        for name in self._by_type.keys() & {event.handler for event in calls.current}:
            if calls.has_reached_batch_limit:
                self._by_type[name].note_interruption(len(calls.current))
            else:
                self._by_type[name].note_failure()

    def _cost_of(self, event: Event) -> _Cost:
        return self._by_type.get(event.handler, _UNMEASURED)

    def _note(self, spans: Sequence[Span]) -> None:
        if len(self._by_type) > _MAX_TYPES:
            self._by_type.clear()
        spans_by_type: defaultdict[str | None, list[tuple[Span, int]]] = defaultdict(list)
        for span in spans:
            for name, count in Counter(event.handler for event in span.events).items():
                spans_by_type[name].append((span, count))
        types = {event.event_id: event.handler for span in spans for event in span.events}
        for name, events in Counter(types.values()).items():
            self._by_type[name].note(events, spans_by_type[name], is_only_type=len(spans_by_type) == 1)

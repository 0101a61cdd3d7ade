"""What a running receiver has done so far. `monitor` makes metrics of it, and `page` shows it to people."""

from __future__ import annotations

import time
from collections import Counter, deque
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.runtime.distribution import Distribution
from receiver.inbox.outcome import Outcome

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.inbox.outcome import Applied

AGES_S: Final = (0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800, 7200)
DURATIONS_S: Final = (0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)
ATTEMPTS: Final = (0, 1, 2, 5, 10, 20, 50, 100)

PERIOD_S: Final = 15
IN_DOUBT_MAX: Final = 1000
REFUSED_MAX: Final = 100


class Totals(NamedTuple):
    """How many events were stored since the start, and how many were not."""

    stored: int
    others: int


class Periods:
    """The number of events in each of the last `number` periods of `length_s` seconds.

    It only has the totals at the beginning of each period with an event, so counting an event costs almost nothing. All
    times are those of `time.monotonic()`.
    """

    def __init__(self, length_s: int, number: int) -> None:
        self.length_s = length_s
        self._number = number
        self._begun: deque[tuple[int, Totals]] = deque(maxlen=number)

    def begin(self, now: float, totals: Totals) -> None:
        """Record the totals before the first event of a period. Other calls do nothing."""
        period = int(now // self.length_s)
        if not self._begun or self._begun[-1][0] != period:
            self._begun.append((period, totals))

    def counts(self, now: float, totals: Totals) -> list[Totals]:
        """Return the number of events in each period until now, the oldest first. `totals` are the present ones."""
        found: dict[int, Totals] = {}
        for period, before in reversed(self._begun):
            found[period] = Totals(totals.stored - before.stored, totals.others - before.others)
            totals = before
        newest = int(now // self.length_s)
        return [found.get(period, Totals(0, 0)) for period in range(newest - self._number + 1, newest + 1)]


@dataclass(slots=True)
class Refused:
    """An event that was refused, and was not stored since. `at` is the last time, of `time.time()`."""

    event_id: str
    task_id: str | None
    outcome: Outcome
    reason: str
    at: float
    times: int = 1


class Tally:
    """Counts events by outcome, and remembers those whose COMMIT got no answer until it is known what became of them.

    `ages` are seconds from the change of a task to the COMMIT of its event, by the clocks of the platform's database
    and of this machine. `durations` are seconds from the start of a handler to the COMMIT. `last_applied` is when an
    event last updated a view: a time of `time.time()`, or 0. `last_stored` is when an event was last stored, and
    `last_age_s` its age. `last_attempts` counts events that were not stored although it was their last attempt, and
    `attempts_left` has how many each event had left that was not stored.

    `quarter` and `day` count the events of the last 15 minutes and 24 hours. `refused` has the last events that were
    refused, by id.
    """

    def __init__(self) -> None:
        self.outcomes: Counter[Outcome] = Counter()
        self.quarter = Periods(PERIOD_S, 60)
        self.day = Periods(60 * PERIOD_S, 96)
        self._period_until = 0.0
        self.refused: dict[str, Refused] = {}
        self.ages = Distribution(AGES_S)
        self.durations = Distribution(DURATIONS_S)
        self.last_applied = 0.0
        self.last_stored = 0.0
        self.last_age_s = 0.0
        self.last_attempts = 0
        self.attempts_left = Distribution(ATTEMPTS)
        self._in_doubt: dict[str, float] = {}

    def count(self, outcome: Outcome, events: int = 1) -> None:
        """Count events."""
        now = time.monotonic()
        if now >= self._period_until:
            for periods in (self.quarter, self.day):
                periods.begin(now, self.totals)
            self._period_until = (now // PERIOD_S + 1) * PERIOD_S
        self.outcomes[outcome] += events

    @property
    def totals(self) -> Totals:
        """The number of events since the start."""
        stored = sum(number for outcome, number in self.outcomes.items() if outcome.acknowledged)
        return Totals(stored, self.outcomes.total() - stored)

    @property
    def lately(self) -> Totals:
        """The number of events of the last 15 minutes."""
        periods = self.quarter.counts(time.monotonic(), self.totals)
        return Totals(sum(one.stored for one in periods), sum(one.others for one in periods))

    def refuse(self, event_id: str, task_id: str | None, outcome: Outcome, reason: str) -> None:
        """Remember that an event was refused. `reason` must not contain anything from the event's result."""
        before = self.refused.pop(event_id, None)
        times = 1 if before is None else before.times + 1
        self.refused[event_id] = Refused(event_id, task_id, outcome, reason, time.time(), times)
        if len(self.refused) > REFUSED_MAX:
            del self.refused[next(iter(self.refused))]

    def stored(self, event: Event, applied: Applied, begun: float) -> None:
        """Record that an event is committed. `begun` is a time of `time.monotonic()`."""
        if self._in_doubt:
            self.settled(event.event_id)
        if self.refused:
            self.refused.pop(event.event_id, None)
        self.durations.add(time.monotonic() - begun)
        if not applied.duplicate:
            now = time.time()
            self.last_stored = now
            self.last_age_s = now - event.occurred_at.timestamp()
            self.ages.add(self.last_age_s)
            if applied.applied:
                self.last_applied = now

    def doubt(self, event_id: str) -> None:
        """Record that a COMMIT of this event got no answer."""
        if len(self._in_doubt) < IN_DOUBT_MAX:
            self._in_doubt.setdefault(event_id, time.monotonic())

    def settled(self, *event_ids: str) -> None:
        """Record that the outcome of these events is known."""
        for event_id in event_ids:
            self._in_doubt.pop(event_id, None)

    def recorded(self, *event_ids: str) -> None:
        """Record that the inbox has these events, perhaps from another receiver."""
        self.settled(*event_ids)
        for event_id in {*event_ids}.intersection(self.failed):
            del self.refused[event_id]

    @property
    def failed(self) -> list[str]:
        """The ids of the refused events for which the handler failed. When the inbox has them, it works again."""
        return [one.event_id for one in self.refused.values() if one.outcome is Outcome.HANDLER_FAILED]

    def in_doubt(self, most: int) -> list[str]:
        """Return the ids of the events whose outcome is unknown, the oldest first."""
        return list(islice(self._in_doubt, most))

    @property
    def doubts(self) -> int:
        """The number of events whose outcome is unknown."""
        return len(self._in_doubt)

    @property
    def oldest_doubt_s(self) -> float:
        """For how many seconds the oldest of them has been in doubt; 0 without any."""
        return time.monotonic() - next(iter(self._in_doubt.values())) if self._in_doubt else 0.0

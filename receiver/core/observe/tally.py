"""In-memory counters of the events that this receiver process has handled since its start.

`Tally` also notices when the user's handler keeps failing.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, deque
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.runtime.distribution import Distribution
from orbit.runtime.logs import get_logger
from receiver.core.inbox.outcome import FIX_HANDLER_ADVICE, Outcome

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.core.inbox.outcome import Applied

AGE_BUCKETS_S: Final = (0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800, 7200)
DURATION_BUCKETS_S: Final = (0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)
ATTEMPT_BUCKETS: Final = (0, 1, 2, 5, 10, 20, 50, 100)

PERIOD_S: Final = 15

FAILURE_THRESHOLD: Final = 3
"""If the handler fails for this many new events in a row, it is reported. Other events may still succeed."""
FAILURE_EXPIRY_S: Final = 90.0
"""After this long without a failure, the handler no longer counts as failing, even if no event has succeeded since.

Failed events that still wait are tried periodically (see `receiver.core.consume.early_retry`), and each failed try
restarts this time. So it runs out when they are gone.
"""

_OTHERS_MAY_FAIL: Final = "it has stored an event, but others may still fail; see: receiver status"

_log: Final = get_logger("receiver.observe.tally")  # users' filters know this name


class Totals(NamedTuple):
    """A number of events that were stored, and of `others` that were not."""

    stored: int
    others: int


class PeriodCounter:
    """The number of events in each of the last `period_count` periods of `length_s` seconds, for a bar chart.

    It only keeps the running totals at the start of each period that had an event, so counting an event costs almost
    nothing. All times are those of `time.monotonic()`.
    """

    def __init__(self, length_s: int, period_count: int) -> None:
        self.length_s = length_s
        self._period_count = period_count
        self._totals_at_start: deque[tuple[int, Totals]] = deque(maxlen=period_count)

    def start_period(self, now: float, totals: Totals) -> None:
        """Record the totals before the first event of a period. Other calls do nothing."""
        period = int(now // self.length_s)
        if not self._totals_at_start or self._totals_at_start[-1][0] != period:
            self._totals_at_start.append((period, totals))

    def counts(self, now: float, totals: Totals) -> list[Totals]:
        """Return the number of events in each period until now, the oldest first. `totals` are the present ones."""
        by_period: dict[int, Totals] = {}
        # Going backwards, each period's count is the totals at its end minus those at its start.
        for period, before in reversed(self._totals_at_start):
            by_period[period] = Totals(totals.stored - before.stored, totals.others - before.others)
            totals = before
        newest = int(now // self.length_s)
        return [by_period.get(period, Totals(0, 0)) for period in range(newest - self._period_count + 1, newest + 1)]


class Tally:
    """Counts events by outcome, and keeps these statistics.

    ages              seconds from a task's change to the COMMIT of its event, by Orbit's database clock and ours
    durations         seconds from when this process began to handle an event to the COMMIT
    last_applied_at   when an event last updated its task's view, as Unix time, or 0
    last_stored_at    when an event was last stored, as Unix time, or 0
    last_age_s        the age of that event
    last_attempts     the number of events that were not stored although it was their last attempt
    attempts_left     how many attempts each event that was not stored had left

    `receiver.core.consume.deliveries` updates the last two directly.
    """

    def __init__(self) -> None:
        self.outcomes: Counter[Outcome] = Counter()
        self.last_15_minutes = PeriodCounter(PERIOD_S, 60)
        self.last_24_hours = PeriodCounter(60 * PERIOD_S, 96)
        self._period_until = 0.0
        """When the current period of PERIOD_S ends. Until then, `count` need not look for a new one."""
        self.ages = Distribution(AGE_BUCKETS_S)
        self.durations = Distribution(DURATION_BUCKETS_S)
        self.last_applied_at = 0.0
        self.last_stored_at = 0.0
        self.last_age_s = 0.0
        self.last_attempts = 0
        self.attempts_left = Distribution(ATTEMPT_BUCKETS)
        self._failures_in_a_row = 0
        """For how many new events the handler has failed since an event last updated a view."""
        self._last_failure = "", 0.0
        """The cause of the handler's last failure, and its time by `time.monotonic()`."""
        self._failing_changed = asyncio.Event()

    def count(self, outcome: Outcome, events: int = 1) -> None:
        """Count events."""
        now = time.monotonic()
        if now >= self._period_until:
            for periods in (self.last_15_minutes, self.last_24_hours):
                periods.start_period(now, self.totals)
            self._period_until = (now // PERIOD_S + 1) * PERIOD_S
        self.outcomes[outcome] += events

    @property
    def totals(self) -> Totals:
        """The number of events since the start. An `acknowledged` outcome means stored, also for a duplicate."""
        stored = sum(number for outcome, number in self.outcomes.items() if outcome.acknowledged)
        return Totals(stored, self.outcomes.total() - stored)

    @property
    def recent_totals(self) -> Totals:
        """The number of events of the last 15 minutes."""
        periods = self.last_15_minutes.counts(time.monotonic(), self.totals)
        return Totals(sum(period.stored for period in periods), sum(period.others for period in periods))

    @property
    def handler_failure(self) -> str | None:
        """The handler's last exception and line if it counts as failing now, or else None."""
        cause, at = self._last_failure
        return (
            cause if self._failures_in_a_row >= FAILURE_THRESHOLD and time.monotonic() - at < FAILURE_EXPIRY_S else None
        )

    async def until_failing_changes(self) -> None:
        """Wait until a handler that counts as failing has failed or worked since the last wait. Safe to cancel."""
        await self._failing_changed.wait()
        self._failing_changed.clear()

    def record_handler_failure(self, cause: str, *, new: bool) -> None:
        """Record a failure of the handler.

        Only a `new` failure counts towards FAILURE_THRESHOLD. A failure can only be new at an event's first delivery,
        because one event that fails again and again says nothing about the others.
        """
        self._last_failure = cause, time.monotonic()
        self._failures_in_a_row += new
        if self._failures_in_a_row >= FAILURE_THRESHOLD:
            self._failing_changed.set()
        if new and self._failures_in_a_row == FAILURE_THRESHOLD:
            # "Every event" overstates it, as only the last few are known. But users' alerts match this text.
            _log.error(
                "handler fails for every event",
                reason=cause,
                new_events_in_a_row=FAILURE_THRESHOLD,
                todo=FIX_HANDLER_ADVICE,
            )

    def record_stored(self, event: Event, applied: Applied, started_at: float) -> None:
        """Record that an event is committed. `started_at` is when its handling began, by `time.monotonic()`."""
        self.durations.add(time.monotonic() - started_at)
        if not applied.duplicate:
            now = time.time()
            self.last_stored_at = now
            self.last_age_s = now - event.occurred_at.timestamp()
            self.ages.add(self.last_age_s)
            if applied.applied:
                self.last_applied_at = now
                if self._failures_in_a_row >= FAILURE_THRESHOLD:
                    # This too overstates it, as only one event is known to have succeeded.
                    _log.info("handler works again", todo=_OTHERS_MAY_FAIL)
                    self._failing_changed.set()
                self._failures_in_a_row = 0

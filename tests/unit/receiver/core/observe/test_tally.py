"""What the receiver remembers of its events."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta

import pytest

from receiver.core.inbox.outcome import Applied, Outcome
from receiver.core.observe.tally import PeriodCounter, Tally, Totals
from tests.support.wire.events import an_event


def test_the_age_of_an_event_ends_with_its_first_commit() -> None:
    tally = Tally()
    event = an_event(occurred_at=(datetime.now(UTC) - timedelta(seconds=100)).strftime("%Y-%m-%dT%H:%M:%SZ"))
    tally.record_stored(event, Applied(applied=False, duplicate=False), time.monotonic())
    assert tally.last_applied_at == 0
    tally.record_stored(event, Applied(applied=True, duplicate=True), time.monotonic())
    assert tally.last_applied_at == 0
    tally.record_stored(event, Applied(applied=True, duplicate=False), time.monotonic())
    assert tally.last_applied_at == pytest.approx(time.time(), abs=60)
    assert tally.ages.total == pytest.approx(200, abs=60)
    assert (sum(tally.ages.counts), sum(tally.durations.counts)) == (2, 3)


def test_periods_end_with_the_present_one() -> None:
    periods = PeriodCounter(10, 3)
    for now, before in ((5, (0, 0)), (25, (1, 0)), (26, (2, 0)), (38, (3, 1)), (39, (3, 2))):
        periods.start_period(now, Totals(*before))
    totals = Totals(4, 3)
    assert periods.counts(39, totals) == [(0, 0), (2, 1), (1, 2)]
    assert periods.counts(45, totals) == [(2, 1), (1, 2), (0, 0)]
    assert periods.counts(1000, totals) == [(0, 0)] * 3


def test_events_are_counted_by_time() -> None:
    tally = Tally()
    for outcome in (Outcome.APPLIED, Outcome.DUPLICATE, Outcome.STALE, Outcome.INVALID, Outcome.UNAVAILABLE):
        tally.count(outcome)
    for periods in (tally.last_15_minutes, tally.last_24_hours):
        counts = periods.counts(time.monotonic(), tally.totals)
        assert [sum(part) for part in zip(*counts, strict=True)] == [3, 2]


def test_only_new_events_show_that_the_handler_fails_for_all_and_only_a_handled_one_that_it_works() -> None:
    tally = Tally()
    for new in (True, True, False, False):
        tally.record_handler_failure("KeyError", new=new)
    assert tally.handler_failure is None
    tally.record_handler_failure("KeyError", new=True)
    tally.record_stored(an_event(1), Applied(applied=True, duplicate=True), time.monotonic())
    assert tally.handler_failure == "KeyError"
    tally.record_stored(an_event(2), Applied(applied=True, duplicate=False), time.monotonic())
    tally.record_handler_failure("KeyError", new=True)
    assert tally.handler_failure is None

"""What the receiver remembers of its events."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta

import pytest

from receiver.inbox.outcome import Applied, Outcome
from receiver.observe.tally import IN_DOUBT_MAX, REFUSED_MAX, Periods, Tally, Totals
from tests.support.wire.events import an_event, an_id


def test_the_age_of_an_event_ends_with_its_first_commit() -> None:
    tally = Tally()
    event = an_event(occurred_at=(datetime.now(UTC) - timedelta(seconds=100)).strftime("%Y-%m-%dT%H:%M:%SZ"))
    tally.stored(event, Applied(applied=False, duplicate=False), time.monotonic())
    assert tally.last_applied == 0
    tally.stored(event, Applied(applied=True, duplicate=True), time.monotonic())
    assert tally.last_applied == 0
    tally.stored(event, Applied(applied=True, duplicate=False), time.monotonic())
    assert tally.last_applied == pytest.approx(time.time(), abs=60)
    assert tally.ages.total == pytest.approx(200, abs=60)
    assert (sum(tally.ages.counts), sum(tally.durations.counts)) == (2, 3)


def test_an_event_is_in_doubt_until_its_outcome_is_known() -> None:
    tally = Tally()
    assert (tally.doubts, tally.oldest_doubt_s) == (0, 0)
    for number in (1, 2, 1):
        tally.doubt(an_id(number))
    assert tally.in_doubt(1) == [an_id(1)]
    assert tally.doubts == 2
    assert tally.oldest_doubt_s > 0
    tally.stored(an_event(1), Applied(applied=True, duplicate=True), time.monotonic())
    tally.settled(an_id(2), an_id(3))
    assert (tally.doubts, tally.oldest_doubt_s) == (0, 0)


def test_events_in_doubt_are_limited() -> None:
    tally = Tally()
    for number in range(IN_DOUBT_MAX + 10):
        tally.doubt(an_id(number))
    assert tally.doubts == IN_DOUBT_MAX


def test_periods_end_with_the_present_one() -> None:
    periods = Periods(10, 3)
    for now, before in ((5, (0, 0)), (25, (1, 0)), (26, (2, 0)), (38, (3, 1)), (39, (3, 2))):
        periods.begin(now, Totals(*before))
    totals = Totals(4, 3)
    assert periods.counts(39, totals) == [(0, 0), (2, 1), (1, 2)]
    assert periods.counts(45, totals) == [(2, 1), (1, 2), (0, 0)]
    assert periods.counts(1000, totals) == [(0, 0)] * 3


def test_events_are_counted_by_time() -> None:
    tally = Tally()
    for outcome in (Outcome.APPLIED, Outcome.DUPLICATE, Outcome.STALE, Outcome.INVALID, Outcome.UNAVAILABLE):
        tally.count(outcome)
    for periods in (tally.quarter, tally.day):
        counts = periods.counts(time.monotonic(), tally.totals)
        assert [sum(part) for part in zip(*counts, strict=True)] == [3, 2]


def test_a_refused_event_is_remembered_until_it_is_stored() -> None:
    tally = Tally()
    for number in (1, 2, 1):
        tally.refuse(an_id(number), None, Outcome.INVALID, f"reason {number}")
    assert [(one.event_id, one.times) for one in tally.refused.values()] == [(an_id(2), 1), (an_id(1), 2)]
    tally.stored(an_event(1), Applied(applied=True, duplicate=False), time.monotonic())
    assert list(tally.refused) == [an_id(2)]
    tally.refuse(an_id(3), None, Outcome.HANDLER_FAILED, "reason")
    # A conflict is about an event that the inbox has. But if it has this one, the handler works.
    tally.recorded(an_id(2), an_id(3))
    assert list(tally.refused) == [an_id(2)]
    for number in range(2 * REFUSED_MAX):
        tally.refuse(an_id(number), None, Outcome.INVALID, "reason")
    assert len(tally.refused) == REFUSED_MAX

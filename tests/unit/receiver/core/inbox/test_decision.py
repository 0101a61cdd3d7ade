"""What follows each result: the whole table, independent of the code under test."""

import pytest

from orbit.mysql.errors import BUDGET_SPENT, Kind, NotCommitted, Stage
from receiver.core.inbox.decision import (
    Acknowledge,
    Conditions,
    Pause,
    QueueTimeout,
    Release,
    RetryState,
    TryAgain,
    TryResult,
    decide,
    retry_delay,
)
from receiver.core.inbox.outcome import Applied, EventConflict, HandlerFailed, Outcome
from tests.support.receiver.stores.scripted_store import DENIED, DOUBT, FULL, LOCKED, LOST, REFUSED, TOO_LONG

DEADLOCK = NotCommitted(1213, Kind.RETRY, Stage.WORKING)
NO_WAIT = NotCommitted(3572, Kind.RETRY, Stage.WORKING)
INTERRUPTED = NotCommitted(None, Kind.RETRY, Stage.WORKING, BUDGET_SPENT)
DISK_FULL = NotCommitted(1021, Kind.BACK_OFF, Stage.WORKING)
SIGNALLED = NotCommitted(1644, Kind.BACK_OFF, Stage.WORKING)
NO_TABLE = NotCommitted(1146, Kind.DEFECT, Stage.WORKING)
TIMEOUT = QueueTimeout(None, Kind.RETRY, Stage.OPENING)
FAILED = HandlerFailed("e", "KeyError", "shop.py:7", None)
CONFLICT = EventConflict("e", "1", "2")
DEFECT = ValueError()
UNAVAILABLE, UNCONFIRMED = Outcome.UNAVAILABLE, Outcome.UNCONFIRMED
ANY = 256
USUAL = Conditions(now=0, jitter=0)


def after(*results, conditions=USUAL, **given):
    """The decision after these results of one event, which by default has a lease in its third attempt."""
    state = RetryState(**{"deadline": 30, "attempt": 3, "epoch": 3, "low_priority": True} | given)
    for one in results:
        result = one if isinstance(one, TryResult) else TryResult(one)
        state.count_failure(result)
    return decide(state, result, conditions)


@pytest.mark.parametrize(
    ("results", "decision"),
    [
        ([DOUBT, Applied(True, True)], Acknowledge(Applied(True, True))),
        ([FAILED], Release(Outcome.HANDLER_FAILED, FAILED, True, 16)),
        ([CONFLICT], Release(Outcome.EVENT_CONFLICT, CONFLICT, True, 16)),
        ([TOO_LONG], Release(Outcome.INVALID, TOO_LONG, True, 16)),
        ([DEFECT], Release(UNAVAILABLE, DEFECT, True, 16)),
        ([LOCKED], Release(UNAVAILABLE, LOCKED, False, 16)),
        ([NO_WAIT], Release(UNAVAILABLE, NO_WAIT, False, 16)),
        ([DEADLOCK], TryAgain(0.025, 1)),
        ([DEADLOCK] * 3, TryAgain(0.1, 1)),
        ([DEADLOCK] * 10_000, TryAgain(0.5, 1)),
        ([INTERRUPTED], TryAgain(0.025, 1)),
        ([FULL], TryAgain(0.025, ANY)),
        ([DOUBT], TryAgain(0.05, ANY)),
        ([DOUBT] * 10_000, TryAgain(1.0, ANY)),
        ([DOUBT, LOCKED], TryAgain(0.05, 1)),
        ([DOUBT, TOO_LONG], Release(UNCONFIRMED, TOO_LONG, True, None)),
        ([REFUSED] * 2, TryAgain(0.1, ANY)),
        ([REFUSED] * 3, Pause(UNAVAILABLE, REFUSED, False)),
        ([REFUSED, LOST, REFUSED], Pause(UNAVAILABLE, REFUSED, True)),
        ([DOUBT, REFUSED, REFUSED], Pause(UNCONFIRMED, REFUSED, True)),
        ([DENIED], Pause(UNAVAILABLE, DENIED, True)),
        ([DISK_FULL], Pause(UNAVAILABLE, DISK_FULL, True)),
        ([NO_TABLE], Pause(UNAVAILABLE, NO_TABLE, True)),
        ([TIMEOUT], Release(UNAVAILABLE, TIMEOUT, False, 0)),
        ([LOST, TIMEOUT], Release(UNAVAILABLE, TIMEOUT, False, 0)),
        ([DOUBT, TIMEOUT], Release(UNCONFIRMED, TIMEOUT, True, None)),
    ],
)
def test_an_event_alone(results, decision):
    assert after(*results) == decision


@pytest.mark.parametrize(
    ("result", "decision"),
    [
        (TryResult(FAILED, 8, suspect=True), TryAgain(0, 1)),
        (TryResult(FAILED, 8, suspect=False), TryAgain(0, ANY)),
        (TryResult(LOCKED, 8, suspect=True), Release(UNAVAILABLE, LOCKED, False, 16)),
        (TryResult(LOCKED, 8, suspect=False), TryAgain(0, ANY)),
        (TryResult(LOCKED, 8), TryAgain(0, 1)),
        (TryResult(TOO_LONG, 8), TryAgain(0, 4)),
        (TryResult(SIGNALLED, 8), TryAgain(0, 4)),
        (TryResult(DEADLOCK, 8), TryAgain(0, 4)),
        (TryResult(DOUBT, 8), TryAgain(0.05, ANY)),
        (TryResult(LOST, 8, suspect=True), TryAgain(0.05, ANY)),
        (TryResult(DISK_FULL, 8), Pause(UNAVAILABLE, DISK_FULL, True)),
    ],
)
def test_only_the_failure_of_the_database_counts_for_a_whole_group(result, decision):
    assert after(result) == decision


def test_an_event_in_the_line_only_steps_aside_if_its_own_call_is_blocked():
    in_line = {"is_in_line": True, "low_priority": False}
    assert after(TryResult(LOCKED, reached_handler=True), **in_line) == Release(UNAVAILABLE, LOCKED, False, 1)
    assert after(LOCKED, **in_line) == TryAgain(0.025, 1)


def test_a_fault_of_the_database_costs_an_event_with_a_renewed_lease_no_attempt_and_no_delay():
    renewed = {"is_in_line": True, "is_renewed": True, "low_priority": False}
    assert after(DENIED, **renewed) == Pause(UNAVAILABLE, DENIED, False)
    assert after(DOUBT, TIMEOUT, **renewed) == Release(UNCONFIRMED, TIMEOUT, False, 0)


def test_a_locked_event_stays_if_it_has_no_lease_or_would_be_overtaken():
    assert after(LOCKED, epoch=0) == after(TryResult(LOCKED, has_later_event=True)) == TryAgain(0.025, 1)


@pytest.mark.parametrize("failure", [DEADLOCK, DOUBT, REFUSED, DENIED, TOO_LONG])
def test_in_a_drain_nothing_is_tried_again_and_no_outage_begins(failure):
    assert isinstance(after(failure, conditions=USUAL._replace(draining=True)), Release)


def test_in_an_outage_only_what_has_reached_the_database_goes_on():
    outage = USUAL._replace(outage=True)
    assert after(FULL, conditions=outage) == Release(UNAVAILABLE, FULL, False, 0)
    assert after(DOUBT, conditions=outage) == TryAgain(0.05, ANY)


def test_the_tries_end_when_no_whole_one_fits_into_the_lease():
    assert after(DOUBT, deadline=0.56) == TryAgain(0.05, ANY)
    assert after(DOUBT, deadline=0.54) == Release(UNCONFIRMED, DOUBT, True, 16)


def test_a_failure_of_the_database_backs_off_beyond_the_lease():
    assert after(DISK_FULL, attempt=3) == Pause(UNAVAILABLE, DISK_FULL, True, None)
    assert after(DISK_FULL, attempt=4) == Pause(UNAVAILABLE, DISK_FULL, True, 64)
    assert after(DOUBT, TOO_LONG, attempt=4) == Release(UNCONFIRMED, TOO_LONG, True, 64)


def test_connections_that_only_break_in_calls_are_no_outage():
    in_batch, alone = (TryResult(LOST, size, reached_handler=True) for size in (8, 1))
    assert after(*[in_batch] * 3) == TryAgain(0.2, 1)
    assert after(*[in_batch] * 3, alone) == Release(UNAVAILABLE, LOST, True, 16)
    assert after(alone, alone, REFUSED) == Pause(UNAVAILABLE, REFUSED, True)


def test_jitter_spreads_the_wait_over_its_upper_half():
    assert after(DOUBT, conditions=USUAL._replace(jitter=0.5)).delay_s == pytest.approx(0.075)


def test_ten_attempts_last_about_a_night():
    delays = [retry_delay(attempt) for attempt in range(1, 10)]
    assert delays[:3] == [1, 4, 16]
    assert 8 < sum(delays) / 3600 < 12
    assert retry_delay(10**9) == delays[-1]


def test_failures_of_a_batch_count_against_none_of_its_events():
    assert after(TryResult(DEADLOCK, 8), TryResult(DEADLOCK, 4), REFUSED) == TryAgain(0.05, ANY)


def test_leases_without_a_try_do_not_lengthen_the_first_wait_for_a_lock():
    assert after(LOCKED, attempt=1, low_priority=False).delay_s == 1


@pytest.mark.parametrize("low_priority", [False, True])
def test_only_a_delay_tells_orbit_that_an_event_without_a_used_attempt_was_tried(low_priority):
    assert bool(after(TIMEOUT, attempt=1, low_priority=low_priority).delay_s) == low_priority

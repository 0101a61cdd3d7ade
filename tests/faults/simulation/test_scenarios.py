"""Scripted simulations, such as what seeds have found, reduced to its cause."""

import pytest

from tests.support.simulation import planted
from tests.support.simulation.run import simulate
from tests.support.simulation.scenario import Fault, Result, Scenario, Trouble


def test_a_lock_that_outlasts_leases_is_no_outage():
    """Seed 263. The later result keeps the first one in the queue, where it is tried until its lease is nearly over."""
    results = [Result(1, state="NEEDS_REVIEW"), Result(1, version=2)]
    history = simulate(Scenario(results, [Fault(Trouble.LOCKED_VIEWS, lasts_s=400, rows=[1])], round_trip_s=0.02))
    assert history.violation is None
    assert min(history.latencies_s.values()) > 400
    assert "pauses" not in history.trace_text()


@pytest.mark.parametrize("count", [1, 6])
def test_a_locked_row_after_a_lost_commit_is_no_outage(count):
    results = [Result(task, at=1, rows=[task]) for task in range(count)]
    lost = Fault(Trouble.COMMIT_LOST, at=1, lasts_s=0.03)
    history = simulate(Scenario(results, [lost, Fault(Trouble.LOCKED_ROWS, lost.until, lasts_s=60, rows=range(count))]))
    assert history.violation is None
    assert history.fired[Trouble.COMMIT_LOST]
    assert min(history.latencies_s.values()) > 60
    assert not history.attempts_lost
    assert "pauses" not in history.trace_text()


def test_the_pause_keeps_a_result_from_expiring(monkeypatch):
    scenario = Scenario([Result(1, at=2)], [Fault(Trouble.DISK_FULL, at=1, lasts_s=600)])
    assert simulate(scenario).violation is None
    planted.never_pause(monkeypatch)
    assert simulate(scenario).violation == ("good result expired", "t1v1")


@pytest.mark.parametrize(("call_s", "violation"), [(2.5, None), (3, "good result blamed")])
def test_a_lock_wait_counts_towards_the_time_limit(call_s, violation):
    """This is a limit: if the call's time ends before MySQL reports the lock, it looks like any slow statement."""
    results = [Result(1, rows=[1], extra_s=call_s)]
    history = simulate(Scenario(results, [Fault(Trouble.LOCKED_ROWS, lasts_s=8, rows=[1])]))
    assert history.fired[Trouble.LOCKED_ROWS]
    assert (history.violation and history.violation[0]) == violation


def test_lasting_connection_losses_can_use_up_all_attempts():
    """This is a limit: while probes pass, a result whose connections keep breaking may itself be the cause."""
    faults = [Fault(Trouble.CONNECTION_CUT, at=1, lasts_s=3600, share=0.5)]
    history = simulate(Scenario([Result(1, at=2, rows=range(20))], faults))
    assert history.violation == ("good result expired", "t1v1")


def test_the_search_for_discarded_results_ends_with_its_try():
    """Seed 1005516. A late try of a result in doubt begins with that query, while the database is silent."""
    faults = [Fault(Trouble.COMMIT_LATE, at=0.5, lasts_s=60), Fault(Trouble.DATABASE_SILENT, at=27.5, lasts_s=3)]
    history = simulate(Scenario([Result(task, at=1) for task in range(3)], faults, receivers=1))
    assert history.fired[Trouble.DATABASE_SILENT]
    assert history.violation is None


def test_a_lock_that_begins_late_postpones_the_deadline():
    """Seed 2012412. The application gets its lock only when a stalled COMMIT ends, so that fault ends late too."""
    stall = Fault(Trouble.COMMIT_LATE, at=0.1, lasts_s=200)
    lock = Fault(Trouble.LOCKED_VIEWS, at=1, lasts_s=150, rows=[1, 2])
    history = simulate(Scenario([Result(1, at=0.5), Result(2, at=210)], [stall, lock]))
    assert history.violation is None
    assert history.latencies_s["t2v1"] > 130

"""Scripted simulations, such as what seeds have found, reduced to its cause."""

import pytest

from tests.support.simulation import planted
from tests.support.simulation.run import simulate
from tests.support.simulation.scenario import Fault, Function, Result, Scenario, Style, Trouble


def test_a_lock_that_outlasts_leases_is_no_outage():
    """The later result keeps the first one in the queue, where it is tried until its lease is nearly over."""
    results = [Result(1, None, state="NEEDS_REVIEW"), Result(1, None, version=2)]
    history = simulate(Scenario(results, [Fault(Trouble.LOCKED_VIEWS, lasts_s=400, rows=[1])], round_trip_s=0.02))
    assert history.violation is None
    assert min(history.latencies_s.values()) > 400
    assert "pauses" not in history.trace_text()


@pytest.mark.parametrize("count", [1, 6])
def test_a_locked_row_after_a_lost_commit_is_no_outage(count):
    earlier = [Result(100 + task) for task in range(20)]  # so that the others share one COMMIT
    results = [Result(task, at=1, rows=[task]) for task in range(count)]
    lost = Fault(Trouble.COMMIT_LOST, at=1, lasts_s=0.03)
    locked = Fault(Trouble.LOCKED_ROWS, lost.until, lasts_s=60, rows=range(count))
    history = simulate(Scenario(earlier + results, [lost, locked], receivers=1))
    assert history.violation is None
    assert history.fired[Trouble.COMMIT_LOST]
    assert min(history.latencies_s[result.event_id] for result in results) > 60
    assert not history.attempts_lost
    assert "pauses" not in history.trace_text()


def test_the_pause_keeps_a_result_from_expiring(monkeypatch):
    scenario = Scenario([Result(1, at=2)], [Fault(Trouble.DISK_FULL, at=1, lasts_s=10 * 3600)], receivers=1)
    assert simulate(scenario).violation is None
    planted.never_pause(monkeypatch)
    assert simulate(scenario).violation == ("good result expired", "t1v1")


@pytest.mark.parametrize(("call_s", "violation"), [(2.5, None), (3, "stepped aside without a reason")])
def test_a_lock_wait_counts_towards_the_time_limit(call_s, violation):
    """This is a limit: if the call's time ends before MySQL reports the lock, it looks like any slow statement."""
    results = [Result(1, rows=[1], extra_s=call_s)]
    history = simulate(Scenario(results, [Fault(Trouble.LOCKED_ROWS, lasts_s=8, rows=[1])]))
    assert history.fired[Trouble.LOCKED_ROWS]
    assert (history.violation and history.violation[0]) == violation


@pytest.mark.parametrize("function", [Function(), None], ids=["function", "none"])
@pytest.mark.parametrize("trouble", [Trouble.CONNECTION_CUT, Trouble.COMMIT_LOST])
def test_a_result_outlasts_an_hour_of_lost_connections(trouble, function):
    faults = [Fault(trouble, at=1, lasts_s=3600, share=0.5 if trouble is Trouble.CONNECTION_CUT else 1)]
    history = simulate(Scenario([Result(1, function, at=2, rows=range(20))], faults))
    assert history.violation is None
    assert history.fired[trouble]


@pytest.mark.parametrize("style", Style)
def test_a_watchdog_only_delays_the_slow_result(style):
    results = [Result(task, Function(style=style), at=1, extra_s=0.9 * (task == 50)) for task in range(100)]
    history = simulate(Scenario(results, [Fault(Trouble.WATCHDOG, lasts_s=400)], receivers=1))
    assert history.violation is None
    assert list(history.attempts_lost) == ["t50v1"]
    assert "pauses" not in history.trace_text()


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
    history = simulate(Scenario([Result(1, None, at=0.5), Result(2, None, at=210)], [stall, lock]))
    assert history.violation is None
    assert history.latencies_s["t2v1"] > 130

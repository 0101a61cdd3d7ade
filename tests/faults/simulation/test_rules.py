"""For each special rule of the inbox's queue, an ordinary case that is clearly worse without it.

All times are simulated, so the figures are the same on every machine.
"""

from random import Random
from statistics import median

import pytest

from tests.support.simulation.history import percentile
from tests.support.simulation.run import simulate
from tests.support.simulation.scenario import Fault, Flaw, Function, Result, Scenario, Style, Trouble

QUEUEING = Function("queueing", Style.QUEUEING)
BATCH = Function("batch", Style.BATCH)
SLOW = Function("slow", call_s=0.2)
READING = Function("reading", reads=True)
NAMED = Function("named")


def run(results, faults=(), **options):
    history = simulate(Scenario(results, faults, receivers=1, **options))
    assert history.violation is None
    assert set(history.fired) == {fault.trouble for fault in faults}
    return history


def longest_latency_s(history, results):
    return max(history.latencies_s[result.event_id] for result in results)


@pytest.mark.parametrize("locked_s", [3.5, 28, 300])
@pytest.mark.parametrize(("function", "names"), [(READING, []), (QUEUEING, []), (BATCH, []), (NAMED, [0])])
def test_a_lock_changes_no_order(function, names, locked_s):
    results = [Result(task, function, at=1, rows=[0], names=names) for task in range(20)]
    history = run(results, [Fault(Trouble.LOCKED_ROWS, lasts_s=locked_s, rows=[0])])
    assert list(history.acknowledged_at) == [result.event_id for result in results]


def test_a_lost_connection_does_not_let_others_overtake_a_blocked_result():
    results = [Result(task, READING, at=1, rows=[0]) for task in range(5)]
    faults = [Fault(Trouble.LOCKED_ROWS, lasts_s=60, rows=[0]), Fault(Trouble.CONNECTION_CUT, at=20)]
    assert list(run(results, faults).acknowledged_at) == [result.event_id for result in results]


@pytest.mark.parametrize("rows", [1, 12, pytest.param(60, marks=pytest.mark.long)])
def test_results_with_one_name_keep_their_order_however_long_their_row_is_locked(rows):
    locked = [Result(1000 + n, NAMED, at=1, rows=[n % rows], names=[n % rows]) for n in range(3 * rows)]
    good = [Result(task, NAMED, at=10 + rows + task, names=[100]) for task in range(100)]
    history = run([*locked, *good], [Fault(Trouble.LOCKED_ROWS, lasts_s=200, rows=range(rows))])
    stored = list(history.acknowledged_at)
    for row in range(rows):
        assert sorted(ids := [result.event_id for result in locked[row::rows]], key=stored.index) == ids
    assert longest_latency_s(history, good) < 1
    assert longest_latency_s(history, locked) < 205


def test_a_blocked_result_steps_aside_at_once_if_any_order_is_accepted():
    results = [Result(task, at=1) for task in range(100)]
    faults = [Fault(Trouble.LOCKED_ROWS, lasts_s=60, rows=[0])]
    history = run([Result(1000, at=1, rows=[0]), *results], faults, any_order=True)
    assert longest_latency_s(history, results) < 3


def test_a_new_receiver_takes_a_burst_in_few_round_trips_to_orbit():
    results = [Result(task, BATCH, at=1, rows=[task]) for task in range(1000)]
    assert max(run(results, delivery_s=0.1).latencies_s.values()) < 0.5


def test_a_result_that_comes_long_after_a_hanging_one_gets_its_whole_time():
    history = run([Result(0), Result(1, at=1, flaw=Flaw.CALL_HANGS), Result(2, at=15, extra_s=1)])
    assert history.calls["t2v1"] == 1


def test_a_hanging_call_delays_the_others_by_its_own_time():
    good = [Result(task, READING, at=task / 4) for task in range(400)]
    history = run([Result(1000, READING, at=1, flaw=Flaw.CALL_HANGS), *good])
    assert max(history.latencies_s[result.event_id] for result in good) < 5.5
    assert {history.calls[result.event_id] for result in good} == {1}


def seconds_in_calls(history, results, since, until):
    """Each of their calls waits 2 s for its row."""
    event_ids = {result.event_id for result in results}
    return 2 * sum(since <= at < until and words[1] == "calls" and words[3] in event_ids for at, words in history.trace)


@pytest.mark.long
def test_blocked_retries_take_a_quarter_of_the_time_while_others_wait():
    locked = [Result(9000 + row, READING, at=1, rows=[row]) for row in range(12)]
    good = [Result(task, READING, at=70 + task / 20) for task in range(2000)]
    history = run(locked + good, [Fault(Trouble.LOCKED_ROWS, lasts_s=190, rows=range(12))], any_order=True)
    assert 0 < seconds_in_calls(history, locked, 70, 170) <= 25 + 2
    assert longest_latency_s(history, good) < 3
    assert {history.calls[result.event_id] for result in good} == {1}


def test_blocked_retries_are_stored_oldest_first_once_their_rows_are_free():
    locked = [Result(row, READING, at=1, rows=[0]) for row in range(6)]
    faults = [Fault(Trouble.LOCKED_ROWS, lasts_s=100, rows=[0]), Fault(Trouble.DRAIN, at=95, lasts_s=30)]
    assert list(run(locked, faults, any_order=True).acknowledged_at) == [result.event_id for result in locked]


def test_a_type_that_always_hangs_steps_aside():
    hangs = Function("hangs")
    hanging = [Result(1000 + number, hangs, at=number, flaw=Flaw.CALL_HANGS) for number in range(30)]
    good = [Result(task, at=task / 2) for task in range(200)]
    history = run([*hanging, *good])
    assert longest_latency_s(history, good) < 4 * 5
    assert longest_latency_s(history, good[50:]) < 5.5
    assert median(history.latencies_s[result.event_id] for result in good) < 0.1


def test_a_type_that_has_stepped_aside_comes_back_when_a_call_works():
    results = [Result(task, at=task, flaw=Flaw.CALL_HANGS if task < 3 else None) for task in range(50)]
    assert longest_latency_s(run(results), results[45:]) < 5.5


@pytest.mark.parametrize(("count", "gap_s"), [(120, 0.5), (60, 0)], ids=["stream", "burst"])
def test_a_backlog_under_one_name_does_not_hold_up_other_names(count, gap_s):
    slow = [Result(1000 + number, NAMED, at=number * gap_s, extra_s=0.6, names=[0]) for number in range(count)]
    quick = [Result(task, READING, at=1 + task / 4, names=[1]) for task in range(100)]
    history = run([*slow, *quick])
    assert longest_latency_s(history, quick) < 1
    assert max(history.acknowledged_at.values()) < 1.05 * count * 0.6
    assert history.calls.total() <= 2 * count + len(quick)


def test_quick_calls_under_one_name_are_not_repeated():
    assert run([Result(task, NAMED, names=[0]) for task in range(300)]).calls.total() == 300


@pytest.mark.parametrize("names", [1, 2])
def test_calls_with_different_names_run_four_at_a_time(names):
    slow = Function("slow", statement_s=1)
    latencies_s = run([Result(task, slow, names=[task, 100 + task][:names]) for task in range(16)]).latencies_s
    assert 16 / Scenario.transactions < max(latencies_s.values()) < 16 / Scenario.transactions + 0.5


def test_a_result_without_a_function_does_not_wait_for_calls():
    without = [Result(100 + task, None, at=0.1) for task in range(4)]
    assert longest_latency_s(run([Result(0, extra_s=3), *without]), without) < 0.1


@pytest.mark.long
@pytest.mark.parametrize("any_order", [False, True])
@pytest.mark.parametrize("call_s", [0.05, 3])
@pytest.mark.parametrize("receivers", [1, 2, 8])
def test_many_receivers_keep_the_turn_busy_and_lose_no_attempt(receivers, call_s, any_order):
    results = [Result(task, Function(statement_s=call_s, reads=True)) for task in range(100)]
    history = simulate(Scenario(results, receivers=receivers, any_order=any_order))
    assert (history.violation, history.attempts_lost.total()) == (None, 0)
    assert max(history.acknowledged_at.values()) < 1.15 * len(results) * call_s
    # A call that has waited in vain for another process is cut off once in each lease.
    assert history.calls.total() <= len(results) * (2 if any_order else 1)


def test_the_next_receiver_ends_the_statement_of_a_dead_one():
    endless = Function("endless", statement_s=3600)
    results = [Result(0, endless, flaw=Flaw.STATEMENT_FAILS), *(Result(task, at=0.5) for task in range(1, 100))]
    faults = [Fault(Trouble.CRASH, at=1, lasts_s=0)]
    assert longest_latency_s(run(results, faults), results[1:]) < 30 + 2 + 5 + 3


def test_a_drain_does_not_wait_for_the_calls_in_line():
    results = [Result(task, READING, extra_s=4) for task in range(12)]
    history = run(results, [Fault(Trouble.DRAIN, at=1, lasts_s=0)])
    assert history.attempts_lost.total() == 0


def test_a_start_on_a_backlog_of_slow_calls_wastes_nothing():
    history = run([Result(task, SLOW) for task in range(200)])
    assert min(history.latencies_s.values()) < 2
    assert history.calls.total() <= 1.25 * 200


def test_a_function_that_begins_to_fail_wastes_few_calls():
    results = [Result(task, QUEUEING, flaw=Flaw.CALL_RAISES if task > 200 else None) for task in range(500)]
    assert run(results).calls.total() < 3 * len(results)


@pytest.mark.parametrize("function", [QUEUEING, BATCH], ids=["queueing", "batch"])
def test_a_distant_database_does_not_shrink_batches(function):
    assert len(run([Result(task, function, rows=[task]) for task in range(1000)], round_trip_s=0.03).batches) < 50


def test_time_without_locks_hardly_shrinks_batches():
    function = Function("computing", Style.QUEUEING, call_s=0.002)
    assert len(run([Result(task, function, rows=[task]) for task in range(600)], round_trip_s=0.02).batches) < 80


def test_one_upsert_for_all_results_hardly_shrinks_batches():
    function = Function("upsert", Style.BATCH, statement_s=0.0005, is_upsert=True)
    assert len(run([Result(task, function, rows=[task]) for task in range(2000)]).batches) < 50


def test_one_wait_for_a_lock_does_not_excuse_long_batches():
    function = Function("batch", Style.BATCH, statement_s=0.001)
    results = [Result(task, function, at=2 if task else 0.1, rows=[task]) for task in range(1000)]
    history = run(results, [Fault(Trouble.LOCKED_ROWS, lasts_s=0.6, rows=[0])])
    assert max(history.lock_holds_s) < 0.2


def test_a_burst_after_one_result_holds_no_lock_for_long():
    function = Function("batch", Style.BATCH, statement_s=0.001)
    assert max(run([Result(task, function, at=min(task, 1), rows=[task]) for task in range(400)]).lock_holds_s) < 0.1


def test_a_few_quick_calls_do_not_hide_the_slow_ones():
    results = [Result(task, rows=[task], extra_s=0.03 * (Random(task).random() < 0.2)) for task in range(400)]
    assert percentile(run(results).lock_holds_s, 99) < 0.12


def test_a_steady_stream_shares_commits():
    assert len(run([Result(task, QUEUEING, at=task / 500) for task in range(400)], round_trip_s=0.005).batches) < 70


def test_a_run_of_duplicates_is_not_inserted_first():
    results = [Result(task, None) for task in range(640)]
    history = run(results, [Fault(Trouble.ACKNOWLEDGEMENT_LOST, lasts_s=9)], batch_size=16)
    assert 0 < history.trace_text().count("DuplicateKey") <= history.scenario.transactions


@pytest.mark.long
def test_one_deadlock_does_not_slow_queued_writes_for_long():
    function = Function("slow insert", Style.QUEUEING, call_s=0, statement_s=0.01)
    results = [Result(task, function) for task in range(3000)]
    after_deadlock = run(results, [Fault(Trouble.DEADLOCK, at=1, lasts_s=0.01)])
    assert after_deadlock.rate > 0.5 * run(results).rate


@pytest.mark.parametrize("style", [Style.QUEUEING, Style.BATCH])
def test_many_types_of_task_share_batches(style):
    functions = [Function(f"type{number}", style) for number in range(12)]
    assert len(run([Result(task, functions[task % 12]) for task in range(600)]).batches) < 80


def test_a_batch_function_that_is_too_slow_for_a_batch_is_never_repeated():
    assert run([Result(task, Function(style=Style.BATCH, call_s=1.5)) for task in range(20)]).calls.total() == 20


def test_the_next_batch_is_prepared_while_one_commits():
    function = Function("queueing", Style.QUEUEING, call_s=0.0002, statement_s=0.0002)
    results = [Result(task, function) for task in range(3000)]
    assert run(results).rate > 1.4 * run(results, transactions=1, spare_transactions=0).rate

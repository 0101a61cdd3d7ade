"""For each special rule of the inbox's queue, an ordinary case that is clearly worse without it.

All times are simulated, so the figures are the same on every machine.
"""

from dataclasses import replace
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
NAMED = Function("named", has_own_transaction=True)


def run(results, faults=(), **options):
    history = simulate(Scenario(results, faults, receivers=1, **options))
    assert history.violation is None
    assert set(history.fired) == {fault.trouble for fault in faults}
    return history


def longest_latency_s(results, *, beside_locked):
    """In second 1, so many other results arrive, whose rows stay locked for a minute."""
    rows = range(beside_locked)
    locked = [Result(1000 + row, at=1, rows=[row]) for row in rows]
    latencies_s = run(locked + results, [Fault(Trouble.LOCKED_ROWS, lasts_s=60, rows=rows)]).latencies_s
    return max(latencies_s[result.event_id] for result in results)


def test_short_tries_get_past_many_locked_rows():
    assert longest_latency_s([Result(task, at=1) for task in range(100)], beside_locked=40) < 4


def test_short_tries_reach_the_results_that_a_small_capacity_has_left_in_orbit():
    assert longest_latency_s([Result(task, at=1) for task in range(100)], beside_locked=200) < 8


def test_the_halves_of_a_blocked_batch_do_not_wait_for_the_limit_again():
    earlier = [Result(1000 + task, BATCH) for task in range(500)]
    results = [Result(task, BATCH, at=1, rows=[task]) for task in range(100)]
    latencies_s = run(earlier + results, [Fault(Trouble.LOCKED_ROWS, lasts_s=60, rows=[95])]).latencies_s
    assert max(latencies_s[result.event_id] for result in results if result.task != 95) < 2


def test_a_new_receiver_takes_a_burst_in_few_round_trips_to_orbit():
    results = [Result(task, BATCH, at=1, rows=[task]) for task in range(1000)]
    assert max(run(results, delivery_s=0.1).latencies_s.values()) < 0.4


def test_a_result_that_comes_long_after_a_hanging_one_gets_its_whole_time():
    history = run([Result(0), Result(1, at=1, flaw=Flaw.CALL_HANGS), Result(2, at=15, extra_s=1)])
    assert history.calls["t2v1"] == 1


def test_a_short_try_allows_for_a_slow_function():
    results = [Result(0, SLOW), *(Result(task, SLOW, at=1) for task in range(1, 41))]
    assert longest_latency_s(results, beside_locked=8) < 6


def test_redeliveries_leave_transactions_for_new_results():
    assert longest_latency_s([Result(task, at=10 + task / 4) for task in range(100)], beside_locked=40) < 0.5


def test_blocked_results_that_have_waited_out_their_lease_still_leave_room():
    quick = [Result(2000 + number, at=0.5) for number in range(300)]
    later = [Result(task, at=20 + task / 4) for task in range(140)]
    locked = [Result(1000 + row, at=1, rows=[row]) for row in range(300)]
    latencies_s = run(quick + locked + later, [Fault(Trouble.LOCKED_ROWS, lasts_s=60, rows=range(300))]).latencies_s
    assert max(latencies_s[result.event_id] for result in later) < 0.5


def test_hanging_retries_leave_room_for_slow_results():
    hanging = [Result(1000 + number, SLOW, flaw=Flaw.CALL_HANGS) for number in range(30)]
    good = [Result(task, SLOW, at=20) for task in range(100)]
    latencies_s = run([Result(2000, SLOW), *hanging, *good]).latencies_s
    assert max(latencies_s[result.event_id] for result in good) < 1.25 * len(good) * SLOW.call_s / 2


def test_a_hanging_call_that_runs_alone_delays_the_others_by_its_own_time():
    good = [Result(task, READING, at=task / 4) for task in range(400)]
    history = run([Result(1000, READING, at=1, flaw=Flaw.CALL_HANGS), *good])
    assert max(history.latencies_s[result.event_id] for result in good) < 5.5
    assert {history.calls[result.event_id] for result in good} == {1}


def test_blocked_retries_that_run_alone_leave_time_for_new_results():
    locked = [Result(1000 + row, READING, at=1, rows=[row]) for row in range(12)]
    good = [Result(task, READING, at=40 + task / 20) for task in range(1000)]
    history = run(locked + good, [Fault(Trouble.LOCKED_ROWS, lasts_s=120, rows=range(12))])
    assert max(history.latencies_s[result.event_id] for result in good) < 3
    assert {history.calls[result.event_id] for result in good} == {1}


@pytest.mark.parametrize("call_s", [0.05, 3])
@pytest.mark.parametrize("receivers", [1, 2, 8])
def test_many_receivers_keep_the_turn_busy_and_lose_no_attempt(receivers, call_s):
    results = [Result(task, READING, extra_s=call_s) for task in range(100)]
    history = simulate(Scenario(results, receivers=receivers))
    assert (history.violation, history.attempts_lost.total()) == (None, 0)
    assert max(history.acknowledged_at.values()) < 1.15 * len(results) * call_s
    # Each transaction may cut off one call before its receiver knows of the crowd.
    assert history.calls.total() <= len(results) + receivers * Scenario.transactions


def test_a_drain_does_not_wait_for_a_late_turn():
    results = [Result(task, READING, extra_s=4) for task in range(12)]
    history = run(results, [Fault(Trouble.DRAIN, at=1, lasts_s=0)])
    assert history.attempts_lost.total() == 0


def test_retries_that_succeed_get_all_transactions():
    """Each result is postponed before the lock ends, and the receiver restarts."""
    results = [Result(task, at=1, rows=[task], extra_s=0.5) for task in range(200)]
    faults = [Fault(Trouble.LOCKED_ROWS, lasts_s=100, rows=range(200)), Fault(Trouble.DRAIN, at=95, lasts_s=20)]
    history = run(results, faults, delivery_s=0.1)
    stored_at = sorted(history.acknowledged_at.values())
    assert stored_at[-1] - stored_at[0] < 1.25 * len(results) * 0.5 / 4


def test_a_start_on_a_backlog_of_slow_calls_wastes_nothing():
    history = run([Result(task, SLOW) for task in range(200)])
    assert min(history.latencies_s.values()) < 2
    assert history.calls.total() <= 1.25 * 200


@pytest.mark.parametrize("style", Style)
def test_a_sudden_slowdown_is_not_taken_for_a_locked_row(style):
    function = Function(style=style)
    quick = [Result(1000 + task, function) for task in range(100)]
    history = run([*quick, *(Result(task, function, at=1, extra_s=0.2) for task in range(60))])
    delays_s = [words[3] for _, words in history.trace if words[0] == "orbit requeues"]
    assert set(delays_s) == {0}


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


def test_deadlocks_between_batches_stay_rare():
    assert 0 < run([Result(task, rows=[Random(task).randrange(20)]) for task in range(500)]).deadlocks < 10


def test_a_steady_stream_shares_commits():
    assert len(run([Result(task, QUEUEING, at=task / 500) for task in range(400)], round_trip_s=0.005).batches) < 70


def test_a_run_of_duplicates_is_not_inserted_first():
    results = [Result(task, None) for task in range(640)]
    history = run(results, [Fault(Trouble.ACKNOWLEDGEMENT_LOST, lasts_s=9)], batch_size=16)
    assert 0 < history.trace_text().count("DuplicateKey") <= history.scenario.transactions


def test_batches_of_queued_writes_get_small_on_rows_that_deadlock():
    """The receiver never learns of the deadlocks that the application loses, and large batches cause more of them."""
    function = Function("queueing", Style.QUEUEING, statement_s=0.0002)
    rows = [int(1000 ** Random(task).random()) for task in range(3000)]
    history = run([Result(task, function, rows=[row]) for task, row in enumerate(rows)], round_trip_s=0.02)
    assert 0 < history.deadlocks < 10
    assert median(history.batches) < 10


def test_queued_writes_of_several_receivers_rarely_deadlock():
    function = Function("queueing", Style.QUEUEING, statement_s=0.0002)
    results = [Result(task, function, rows=[Random(task).randrange(20)]) for task in range(2000)]
    assert 0 < simulate(Scenario(results, receivers=3)).deadlocks < 30


def test_one_deadlock_does_not_slow_queued_writes_for_long():
    function = Function("slow insert", Style.QUEUEING, call_s=0, statement_s=0.01)
    results = [Result(task, function) for task in range(3000)]
    after_deadlock = run(results, [Fault(Trouble.DEADLOCK, at=1, lasts_s=0.01)])
    assert after_deadlock.rate > 0.5 * run(results).rate


def test_a_blocked_batch_hardly_holds_up_queued_writes():
    earlier = [Result(1000 + task, QUEUEING) for task in range(20)]
    later = [Result(task, QUEUEING, at=1.01) for task in range(1, 101)]
    blocked = Result(0, QUEUEING, at=1, rows=[0])
    history = run([*earlier, blocked, *later], [Fault(Trouble.LOCKED_ROWS, lasts_s=60, rows=[0])])
    assert max(history.latencies_s[result.event_id] for result in later) < 0.15


@pytest.mark.parametrize(("function", "batch_size"), [(Function(), None), (QUEUEING, 1), (QUEUEING, 4)])
def test_small_batches_use_four_transactions(function, batch_size):
    results = [Result(task, function, rows=[task]) for task in range(100)]
    four, one = (run(results, round_trip_s=0.002, batch_size=batch_size, transactions=count).rate for count in (4, 1))
    assert four > 2.5 * one


@pytest.mark.parametrize(("call_s", "count"), [(0.05, 100), (1, 40)])
def test_calls_under_one_lock_lose_no_attempt_and_little_time(call_s, count):
    function = Function("locking", statement_s=call_s / 2)
    history = simulate(Scenario([Result(task, function, at=task / 100, rows=[0]) for task in range(count)]))
    assert history.violation is None
    assert history.rate > 0.6 / call_s


def test_retries_that_wait_for_each_other_keep_to_half_of_the_transactions():
    function = Function("locking", statement_s=0.5)
    assert run([Result(task, function, at=task / 100, rows=[0]) for task in range(60)]).rate > 0.95


@pytest.mark.parametrize("style", [Style.QUEUEING, Style.BATCH])
def test_many_types_of_task_share_batches(style):
    functions = [Function(f"type{number}", style) for number in range(12)]
    assert len(run([Result(task, functions[task % 12]) for task in range(600)]).batches) < 80


def test_a_batch_function_that_is_too_slow_for_a_batch_is_never_repeated():
    assert run([Result(task, Function(style=Style.BATCH, call_s=1.5)) for task in range(20)]).calls.total() == 20


def test_the_next_call_begins_while_a_transaction_commits():
    def seconds_for_backlog(spare_transactions):
        results = [Result(task, NAMED, rows=[task]) for task in range(200)]
        history = run(results, round_trip_s=0.02, spare_transactions=spare_transactions)
        return max(history.latencies_s.values())

    assert seconds_for_backlog(2) < 0.85 * seconds_for_backlog(0)


def test_no_more_calls_run_at_once_for_that():
    slow = replace(NAMED, call_s=1)
    latencies_s = run([Result(task, slow) for task in range(16)]).latencies_s
    assert max(latencies_s.values()) > 16 / Scenario.transactions


def test_a_call_that_awaits_its_statements_waits_for_no_company():
    random = Random(0)
    results = [Result(task, at=random.uniform(0, 3), rows=[task]) for task in range(500)]
    latencies_s = run(results, round_trip_s=0.002).latencies_s
    (alone_s,) = run([Result(0, rows=[0])], round_trip_s=0.002).latencies_s.values()
    assert percentile(list(latencies_s.values()), 50) < alone_s

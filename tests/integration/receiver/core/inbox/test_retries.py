"""A handler that just writes each result's state leaves the right row, however a task and its retries arrive."""

import asyncio
from itertools import permutations

import pytest
from structlog.testing import capture_logs

from receiver.core.handler.call import Handler
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.inbox.store import STORE_TIMEOUT_S
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.repair.verify.examine import are_tables_consistent
from receiver.core.repair.verify.rules import Scope
from tests.support.receiver.fixtures.database import NAME, PATIENT
from tests.support.wire.events import QUEUE, an_event, an_id
from toxiproxy.mysql.proxy import MySQLProxy

pytestmark = pytest.mark.older_mysql

TASKS = {"first": None, "retry": "first", "sibling": "first", "third": "retry", "stranger": None}
"""Each task with the one that it repeats."""


def history(*steps, order=0):
    """Return the results for steps such as "retry failed", a second apart. An operator has "resolved" a success."""

    def id_of(task):
        return task and an_id(100 * order + 99 - list(TASKS).index(task), kind="c")

    events = []
    for number, (task, end) in enumerate(map(str.split, steps), 1):
        event = an_event(
            100 * order + number,
            version=number,
            event_type="task.succeeded" if end == "resolved" else f"task.{end}",
            attempt_id=None if end == "resolved" else an_id(number, kind="a"),
            occurred_at=f"2026-01-31T08:15:{number:02}Z",
            key=f"order-{order}",
            task_id=id_of(task),
            retry_of=id_of(TASKS[task]),
            first_task_id=id_of("first") if task == "third" else None,
        )
        events.append(event)
    return events


async def note(transaction, event):
    await transaction.execute(
        "INSERT INTO calls (order_key, state) VALUES (:key, :state)", {"key": event.key, "state": event.state}
    )


@pytest.fixture(autouse=True)
async def _table(receiver):
    await receiver.sql("CREATE TABLE calls (place SERIAL, order_key VARCHAR(64), state VARCHAR(32))")


async def calls(receiver, order=0):
    rows = await receiver.sql("SELECT state FROM calls WHERE order_key = %s ORDER BY place", f"order-{order}")
    return [row["state"] for row in rows]


def store_of(receiver, handler=note, *, name=NAME, dsn=None, **options):
    lane = receiver.lane(dsn, times=PATIENT)
    return UncheckedStore(lane, consumer_name=name, queue_id=QUEUE, on_result=Handler(handler), **options)


@pytest.mark.parametrize(
    ("steps", "last"),
    [
        (["first needs_review", "retry succeeded"], "SUCCEEDED"),
        (["first needs_review", "retry failed"], "FAILED"),
        (["first needs_review", "retry failed", "third succeeded"], "SUCCEEDED"),
        (["first failed", "retry cancelled", "third needs_review"], "NEEDS_REVIEW"),
        (["first needs_review", "retry succeeded", "first cancelled"], "SUCCEEDED"),
        (["first needs_review", "first resolved", "retry failed"], "SUCCEEDED"),
        (["first needs_review", "retry needs_review", "first failed"], "FAILED"),
        (["first failed", "retry succeeded", "sibling failed"], "SUCCEEDED"),
    ],
)
async def test_the_last_call_is_the_same_in_every_order_of_arrival(receiver, steps, last):
    store = store_of(receiver)
    for order, arrivals in enumerate(permutations(range(len(steps)))):
        events = history(*steps, order=order)
        for position in arrivals:
            await store.apply(events[position])
        assert (await calls(receiver, order))[-1] == last, arrivals
    assert await are_tables_consistent(receiver.dsns.run, Scope(NAME, QUEUE))


@pytest.mark.parametrize(
    ("steps", "arrivals", "expected"),
    [
        (["first needs_review", "retry failed", "third succeeded"], [0, 1, 2], ["NEEDS_REVIEW", "FAILED", "SUCCEEDED"]),
        (["first resolved", "retry succeeded"], [1, 0], ["SUCCEEDED", "SUCCEEDED"]),
        (["retry succeeded", "stranger failed"], [0, 1], ["SUCCEEDED", "FAILED"]),
    ],
    ids=["failures in order", "every success", "another task with the key"],
)
async def test_what_is_not_outdated_reaches_the_handler(receiver, steps, arrivals, expected):
    store, events = store_of(receiver), history(*steps)
    for position in arrivals:
        await store.apply(events[position])
    assert await calls(receiver) == expected


@pytest.mark.parametrize("last", ["first failed", "retry failed"])
async def test_a_success_stays_final_when_a_restored_orbit_asks_for_a_review(receiver, last):
    store = store_of(receiver)
    for event in history("first succeeded", "first needs_review", last):
        await store.apply(event)
    assert await calls(receiver) == ["SUCCEEDED"]


async def test_an_outdated_result_is_stored_and_logged(receiver):
    store, (review, success) = store_of(receiver), history("first needs_review", "retry succeeded")
    await store.apply(success)
    with capture_logs() as lines:
        await store.apply(review)
    assert {view["state"] for view in await receiver.views()} == {"NEEDS_REVIEW", "SUCCEEDED"}
    assert [line["event_id"] for line in lines if line["event"] == "result outdated by a retry"] == [review.event_id]


async def test_a_retry_whose_call_fails_outdates_nothing(receiver):
    async def broken(_transaction, _event):
        raise LookupError

    review, success = history("first needs_review", "retry succeeded")
    with pytest.raises(HandlerFailed):
        await store_of(receiver, broken).apply(success)
    await store_of(receiver).apply(review)
    assert await calls(receiver) == ["NEEDS_REVIEW"]


async def test_results_that_arrive_together_all_reach_the_handler_in_order(receiver):
    queue = receiver.queue(note, times=PATIENT, budget_s=60)
    steps = "first needs_review", "retry failed", "third succeeded"
    for event in history(*steps, order=1):  # these show that calls for each state can share a batch
        await queue.apply(event)
    await asyncio.gather(*map(queue.apply, history(*steps)))
    assert await calls(receiver) == ["NEEDS_REVIEW", "FAILED", "SUCCEEDED"]


async def test_one_batch_with_both_ends_with_the_success(receiver):
    store, deadline = store_of(receiver), asyncio.get_running_loop().time() + STORE_TIMEOUT_S
    events = history("first needs_review", "retry succeeded")
    await store.apply_batch(events, deadline, HandlerCalls(store.on_result, deadline))
    assert await calls(receiver) == ["SUCCEEDED"]


@pytest.mark.parametrize(("slow", "expected"), [(0, ["NEEDS_REVIEW", "SUCCEEDED"]), (1, ["SUCCEEDED"])])
async def test_two_receivers_wait_for_each_other(receiver, slow, expected):
    begun, go_on = asyncio.Event(), asyncio.Event()

    async def held(transaction, event):
        begun.set()
        await go_on.wait()
        await note(transaction, event)

    events = history("first needs_review", "retry succeeded")
    async with asyncio.TaskGroup() as both:
        both.create_task(store_of(receiver, held).apply(events[slow], budget_s=60))
        await begun.wait()
        both.create_task(store_of(receiver).apply(events[1 - slow], budget_s=60))
        await receiver.until_waiting(1)
        go_on.set()
    assert await calls(receiver) == expected


@pytest.mark.parametrize(("earlier", "expected"), [(["old"], ["SUCCEEDED"]), ([], ["SUCCEEDED", "FAILED"])])
async def test_a_success_under_another_name_only_counts_after_a_rename(receiver, earlier, expected):
    failure, success = history("first failed", "retry succeeded")
    await store_of(receiver, name="old").apply(success)
    await store_of(receiver, earlier_names=lambda: earlier).apply(failure)
    assert await calls(receiver) == expected


async def test_the_order_costs_no_round_trip(receiver):
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        store, trips = store_of(receiver, dsn=receiver.dsns.run.with_host("127.0.0.1", proxy.port)), []
        for event in history("first failed", "retry succeeded", order=1):  # the first call for a state costs more
            await store.apply(event)
        for event in history("stranger succeeded", "first failed", "retry succeeded"):
            before = proxy.round_trips(1)
            await store.apply(event)
            trips.append(proxy.round_trips(1) - before)
    assert trips == [trips[0]] * 3


async def test_an_ordinary_success_leaves_no_further_row(receiver):
    await store_of(receiver).apply(*history("first succeeded"))
    assert await receiver.sql("SELECT name FROM receiver_state WHERE name LIKE 'family:%%'") == []

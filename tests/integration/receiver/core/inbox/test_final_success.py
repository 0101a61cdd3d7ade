"""An Orbit that was restored to an older state ends tasks again. After a stored success, the handler gets no more."""

import asyncio

import pytest

from receiver.core.handler.call import Handler
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.inbox.store import STORE_TIMEOUT_S
from receiver.core.inbox.unchecked import UncheckedStore
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.handlers import shop_handler
from tests.support.wire.events import QUEUE, TASK, an_event, an_id

pytestmark = pytest.mark.older_mysql

RESTORED = 1_000_004


@pytest.fixture
async def orders(receiver):
    await receiver.sql(shop_handler.TABLE)
    return receiver


def store_of(database, handler=shop_handler.on_result, name=NAME, **options):
    lane = database.lane(database.dsns.admin)
    return UncheckedStore(lane, consumer_name=name, queue_id=QUEUE, on_result=Handler(handler), **options)


async def calls_by_task(database):
    return {row["task_id"]: row["results"] for row in await database.sql("SELECT task_id, results FROM orders")}


@pytest.mark.parametrize(
    ("first", "second", "calls"),
    [("succeeded", "succeeded", 1), ("succeeded", "cancelled", 1), ("failed", "succeeded", 2)],
)
async def test_a_second_end_is_stored_but_only_handled_if_the_first_was_no_success(orders, first, second, calls):
    store = store_of(orders)
    await store.apply(an_event(1, version=4, event_type=f"task.{first}"))
    await store.apply(an_event(2, version=RESTORED, event_type=f"task.{second}"))

    assert await calls_by_task(orders) == {TASK: calls}
    assert [(view["task_version"], view["applied_events"]) for view in await orders.views()] == [(RESTORED, 2)]


async def test_the_others_of_its_group_are_handled(orders):
    store, tasks = store_of(orders), [an_id(number, kind="c") for number in range(6)]
    for number, task_id in enumerate(tasks[::2]):
        await store.apply(an_event(number, task_id=task_id, version=4))

    group = [an_event(number, task_id=task_id, version=RESTORED) for number, task_id in enumerate(tasks, 10)]
    deadline = asyncio.get_running_loop().time() + STORE_TIMEOUT_S
    await store.apply_batch(group, deadline, HandlerCalls(store.on_result, deadline))

    assert await calls_by_task(orders) == dict.fromkeys(tasks, 1)
    assert [view["task_version"] for view in await orders.views()] == [RESTORED] * len(tasks)


async def test_a_success_under_an_earlier_name_counts(orders):
    await store_of(orders, name="old").apply(an_event(1, version=4))
    await store_of(orders, earlier_names=lambda: ["old"]).apply(an_event(2, version=RESTORED))

    assert await calls_by_task(orders) == {TASK: 1}


async def test_a_success_that_commits_meanwhile_counts(orders):
    begun, go_on = asyncio.Event(), asyncio.Event()

    async def slow(transaction, event):
        await shop_handler.on_result(transaction, event)
        begun.set()
        await go_on.wait()

    waiting = "SELECT 1 FROM performance_schema.data_locks WHERE OBJECT_SCHEMA = DATABASE() AND LOCK_STATUS = 'WAITING'"
    async with asyncio.TaskGroup() as both:
        both.create_task(store_of(orders, slow).apply(an_event(1, version=4)))
        await begun.wait()
        both.create_task(store_of(orders).apply(an_event(2, version=RESTORED)))
        await eventually(lambda: orders.sql(waiting))
        go_on.set()

    assert await calls_by_task(orders) == {TASK: 1}

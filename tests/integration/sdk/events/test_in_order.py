"""Consumers that ask for their deliveries in order, on real nodes."""

from orbit.sdk import RetryLater
from orbit.sdk.events.handling import SetHandler
from tests.integration.sdk.events.test_sets import consuming
from tests.support.database import admin
from tests.support.platform.deliveries import end_leases
from tests.support.platform.nodes import resting_node
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.process import cancelled_task, deliveries, subscribe


class Holder:
    """A handler that keeps each delivery until the test ends it."""

    def __init__(self, capacity=500):
        self.got, self.rewinds = [], 0
        self._ends = {}
        self.handler = SetHandler(self._handle, 500, capacity=lambda: capacity, in_order=True, on_rewound=self._count)

    def _count(self):
        self.rewinds += 1

    @property
    def task_ids(self):
        return [delivery.event.task_id for delivery in self.got]

    async def _handle(self, several, end):
        self.got += several
        self._ends |= {delivery.delivery_id: (delivery, end) for delivery in several}
        await until(lambda: not any(self._ends.get(one.delivery_id, [None])[0] is one for one in several))

    def end(self, error=None, *, most=None):
        for delivery_id in list(self._ends)[:most]:
            delivery, end = self._ends.pop(delivery_id)
            end([delivery], error)


async def test_a_second_consumer_stands_by_until_the_first_holds_nothing(node, credentials, api):
    subscription = await subscribe(api)
    first, second = Holder(capacity=1), Holder()
    tasks = [await cancelled_task(api)]
    async with consuming(node, credentials, subscription, first.handler) as active:
        await until(lambda: first.got)
        async with consuming(node, credentials, subscription, second.handler) as standby:
            await until(lambda: standby.connected)
            tasks += [await cancelled_task(api) for _ in range(3)]
            assert not second.got
            active.pause()
            first.end()
            await until(lambda: len(second.got) == 3)
            second.end()
    assert first.task_ids + second.task_ids == tasks


async def test_the_active_consumer_finds_what_another_node_has_created(credentials, api, platform_dsn):
    """No poller tells it."""
    subscription, holder = await subscribe(api), Holder()
    tasks = [await cancelled_task(api)]
    async with resting_node(platform_dsn) as own, consuming(own, credentials, subscription, holder.handler):
        await until(lambda: holder.got)
        tasks.append(await cancelled_task(api))
        await until(lambda: holder.task_ids == tasks)
        holder.end()


async def test_what_is_given_back_comes_again_before_all_later_ones(node, credentials, api):
    subscription, holder = await subscribe(api), Holder(capacity=2)
    tasks = [await cancelled_task(api) for _ in range(4)]
    async with consuming(node, credentials, subscription, holder.handler):
        await until(lambda: len(holder.got) == 2)
        holder.end(RetryLater(0, started=False), most=1)
        await cancelled_task(api)
        assert (len(holder.got), holder.rewinds) == (2, 0)
        holder.end(RetryLater(0, started=False))
        await until(lambda: len(holder.got) == 4)
        assert (holder.task_ids, holder.rewinds) == (tasks[:2] * 2, 1)


async def test_only_a_delay_lets_later_ones_overtake(node, credentials, api, platform_dsn):
    subscription, holder = await subscribe(api), Holder(capacity=1)
    tasks = [await cancelled_task(api) for _ in range(3)]
    async with consuming(node, credentials, subscription, holder.handler):
        await until(lambda: holder.got)
        holder.end(KeyError())  # it waits for the end of its lease, and so do the others
        await until(lambda: holder.rewinds)
        await end_leases(platform_dsn, subscription)
        for count, error in enumerate([RetryLater(0.001), None, None, None], 2):
            await until(lambda count=count: len(holder.got) == count)
            holder.end(error)
    assert holder.task_ids == [tasks[0], *tasks, tasks[0]]
    assert [delivery.delayed for delivery in holder.got] == [False] * 4 + [True]


async def test_a_locked_delivery_is_not_skipped(node, credentials, api, platform_dsn, mysql):
    subscription, holder = await subscribe(api), Holder()
    tasks = [await cancelled_task(api) for _ in range(3)]
    first = min(row["delivery_no"] for row in await deliveries(platform_dsn, subscription))
    async with admin.session(platform_dsn) as other:
        await other.sql("BEGIN")
        await other.sql("SELECT 1 FROM deliveries WHERE delivery_no = %s FOR UPDATE", first)
        async with consuming(node, credentials, subscription, holder.handler):
            await eventually(lambda: admin.sql(mysql.admin, "SELECT 1 FROM performance_schema.data_lock_waits"))
            await other.sql("ROLLBACK")
            await until(lambda: len(holder.got) == 3)
            holder.end()
    assert holder.task_ids == tasks


async def test_deliveries_that_were_lost_twice_come_one_by_one_and_oldest_first(node, credentials, api, platform_dsn):
    subscription, holder = await subscribe(api), Holder()
    tasks = [await cancelled_task(api) for _ in range(4)]
    numbers = sorted(row["delivery_no"] for row in await deliveries(platform_dsn, subscription))
    for number, attempts in zip(numbers, [4, 3, 2], strict=False):
        lost = "UPDATE deliveries SET attempts = %s, epoch = attempts, lease_until = created_at WHERE delivery_no = %s"
        await admin.sql(platform_dsn, lost, attempts, number)
    async with consuming(node, credentials, subscription, holder.handler):
        for count in (1, 2, 4):
            await until(lambda count=count: len(holder.got) >= count)
            assert holder.task_ids == tasks[:count]
            holder.end()

"""Sets between a real node and the SDK: their limits, and that each member has its own end."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from orbit.protocol.json.values import new_id
from orbit.sdk import Credentials, EventConsumer, OrbitClient, RetryLater, Secret
from orbit.sdk.events import consumer as consumers
from orbit.sdk.events.handling import SetHandler
from orbit.server.services.events.deliveries import claim
from tests.support.database.admin import sql
from tests.support.platform.deliveries import end_leases
from tests.support.processes.waiting import until
from tests.support.receiver.fixtures.process import cancelled_task, deliveries, subscribe, until_deliveries


@asynccontextmanager
async def consuming(node, credentials, subscription, handler):
    given = Credentials(token=Secret(credentials["token"]), queue_id=credentials["queue_id"])
    async with OrbitClient(node.base_url, given) as client, asyncio.timeout(30), asyncio.TaskGroup() as group:
        consumer = EventConsumer(client, subscription, handler, concurrency=500, prefetch=0)
        group.create_task(consumer.run())
        yield consumer
        await consumer.stop(5)


async def add_result(dsn, tasks, result):
    await sql(
        dsn, "UPDATE events SET event = INSERT(event, 2, 0, %s) WHERE task_id IN %s", f'"result":{result},', tasks
    )


async def test_only_the_members_that_the_handler_has_ended_well_are_acknowledged(node, credentials, api, platform_dsn):
    subscription = await subscribe(api)
    tasks = [await cancelled_task(api) for _ in range(6)]
    await add_result(platform_dsn, tasks[:1], "[" * 28 + "]" * 28)
    await add_result(platform_dsn, tasks[5:], "null")
    sizes = []

    async def handle(several, end):
        sizes.append(len(several))
        end(several[:3], None)
        end(several[3:4], KeyError())

    async with consuming(node, credentials, subscription, SetHandler(handle, 500)) as consumer:
        counts = await consumer.until(lambda counts: counts.acknowledged == 3)
    assert (sizes, counts.failed, counts.invalid) == ([5], 2, 1)
    assert {row["task_id"] for row in await deliveries(platform_dsn, subscription) if row["state"] == "ACKED"} == {
        *tasks[:3]
    }


async def test_a_damaged_text_does_not_harm_its_set(node, credentials, api, platform_dsn):
    subscription = await subscribe(api)
    tasks = [await cancelled_task(api) for _ in range(3)]
    await add_result(platform_dsn, tasks[1:2], "[")
    seen = []

    async def handle(delivery):
        seen.append(delivery.event.task_id)

    async with consuming(node, credentials, subscription, handle) as consumer:
        counts = await consumer.until(lambda counts: counts.acknowledged == 2)
    assert (seen, counts.reconnects) == (tasks[::2], 0)


async def test_large_results_come_as_frames_and_the_consumers_bytes_allow(node, credentials, api, platform_dsn):
    subscription = await subscribe(api)
    await add_result(platform_dsn, [await cancelled_task(api) for _ in range(14)], '"' + "界" * 70_000 + '"')
    sizes, go_on = [], asyncio.Event()

    async def handle(several, end):
        sizes.append(len(several))
        await go_on.wait()
        end(several, None)

    async with consuming(node, credentials, subscription, SetHandler(handle, 500, 500_000)) as consumer:
        await consumer.until(lambda counts: counts.running == 4)
        await cancelled_task(api)  # the node has time and a reason to send more
        assert consumer.counts.received == 4
        go_on.set()
        await consumer.until(lambda counts: counts.acknowledged == 15)
    assert sizes == [2] * 6 + [3]


async def end_well(several, end):
    end(several, None)


async def test_acks_after_the_first_wait_for_their_group_but_not_in_a_drain(node, credentials, api, monkeypatch):
    monkeypatch.setattr(consumers, "BATCH_S", 3600)
    async with consuming(node, credentials, await subscribe(api), SetHandler(end_well, 500)) as consumer:
        await cancelled_task(api)
        await consumer.until(lambda counts: counts.acknowledged == 1)
        for waiting in (1, 2, 3):
            await cancelled_task(api)
            await consumer.until(lambda counts: counts.pending == waiting)  # noqa: B023 - awaited at once
    assert consumer.counts.acknowledged == 4


async def test_a_group_of_acks_goes_when_its_time_is_over(node, credentials, api):
    async with consuming(node, credentials, await subscribe(api), SetHandler(end_well, 500)) as consumer:
        for count in (1, 2):
            await cancelled_task(api)
            await consumer.until(lambda counts: counts.acknowledged == count)  # noqa: B023 - awaited at once


@pytest.mark.parametrize("window", [1, 32])
async def test_waiting_acks_never_fill_a_small_window(node, credentials, api, monkeypatch, window):
    monkeypatch.setattr(consumers, "BATCH_S", 3600)
    async with consuming(node, credentials, await subscribe(api, window=window), SetHandler(end_well, 500)) as consumer:
        for count in range(1, 6):
            await cancelled_task(api)
            await consumer.until(lambda counts: counts.acknowledged >= count - window // 32)  # noqa: B023


@pytest.mark.parametrize(("budget", "kills"), [(10, 2), pytest.param(2, 1, marks=pytest.mark.long)])
async def test_acks_of_suspects_do_not_wait(node, credentials, api, platform_dsn, monkeypatch, budget, kills):
    monkeypatch.setattr(consumers, "BATCH_S", 3600)
    subscription = await subscribe(api, attempt_budget=budget)
    for _ in range(4):
        await cancelled_task(api)
    for _ in range(kills):
        await claim(node.platform, subscription, new_id(), 4)
        await end_leases(platform_dsn, subscription)
        await until_deliveries(platform_dsn, subscription, lambda rows: all(row["state"] == "PENDING" for row in rows))
    attempts = []

    async def handle(several, end):
        attempts.append([delivery.attempt for delivery in several])
        end(several, None)

    async with consuming(node, credentials, subscription, SetHandler(handle, 500)) as consumer:
        await consumer.until(lambda counts: counts.acknowledged == 4)
    assert attempts == [[kills + 1]] * 4


async def add_backlog(api, dsn, count):
    """Add events that have been waiting for years."""
    tasks = [await cancelled_task(api) for _ in range(count)]
    update = "UPDATE events SET event = REGEXP_REPLACE(event, %s, %s) WHERE task_id IN %s"
    await sql(dsn, update, '"occurred_at":"[0-9]{4}', '"occurred_at":"2020', tasks)


@pytest.mark.parametrize("limit", ["bytes", "reduced window"])
async def test_waiting_acks_do_not_stall_a_backlog(node, credentials, api, platform_dsn, monkeypatch, limit):
    monkeypatch.setattr(consumers, "BATCH_S", 3600)
    subscription = await subscribe(api)
    handler = SetHandler(end_well, 500, held_bytes=1 if limit == "bytes" else 1_000_000)
    async with consuming(node, credentials, subscription, handler) as consumer:
        consumer.pause()
        await until(lambda: consumer.connected)
        await add_backlog(api, platform_dsn, 6)
        if limit == "bytes":
            tasks = [row["task_id"] for row in await deliveries(platform_dsn, subscription)]
            await add_result(platform_dsn, tasks, '"' + "x" * 200_000 + '"')  # two fill a frame
        else:
            await sql(platform_dsn, "UPDATE subscriptions SET window_size = 1 WHERE subscription_id = %s", subscription)
        consumer.resume()
        await consumer.until(lambda counts: counts.acknowledged == 6)


async def test_a_busy_consumer_groups_the_acks_of_a_backlog(node, credentials, api, platform_dsn, monkeypatch):
    monkeypatch.setattr(consumers, "BATCH_S", 3600)
    subscription = await subscribe(api)
    await add_backlog(api, platform_dsn, 3)
    turns = asyncio.Semaphore(1)

    async def handle(several, end):
        for delivery in several:
            await turns.acquire()
            end([delivery], None)

    async with consuming(node, credentials, subscription, SetHandler(handle, 500)) as consumer:
        await consumer.until(lambda counts: counts.acknowledged == 1)
        turns.release()
        await consumer.until(lambda counts: counts.pending == 1)
        turns.release()
        await consumer.until(lambda counts: counts.acknowledged == 3)
    _, second, third = await deliveries(platform_dsn, subscription)
    assert second["acked_at"] == third["acked_at"]


async def test_a_handler_changes_its_capacity_and_knows_what_it_gave_back(node, credentials, api):
    subscription = await subscribe(api)
    for _ in range(6):
        await cancelled_task(api)
    capacity, sets = [4], asyncio.Queue()

    async def handle(several, end):
        await sets.put((several, end))
        await asyncio.Future()

    handler = SetHandler(handle, 500, capacity=lambda: capacity[0])
    async with consuming(node, credentials, subscription, handler) as consumer:
        first, end = await sets.get()
        capacity[0] = 2
        end(first[1:3], RetryLater(0, started=False))
        end(first[3:], RetryLater(3600, started=False))
        second, end_second = await sets.get()
        assert [(one.epoch, one.given_back) for one in (*first, *second)] == [(1, False)] * 4 + [(2, True)]
        end_second(second, RetryLater(0.001, started=False))
        capacity[0] = 500
        end(first[:1], None)
        later = []
        while len(later) < 4:
            several, end = await sets.get()
            later += several
            end(several, None)
        await consumer.stop(0)
    assert sorted((one.epoch, one.given_back) for one in later) == [(1, False), (1, False), (2, True), (3, False)]

"""What a node notices by itself: other nodes, and what waits for its sessions. All of it costs one statement."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.json.values import Secret
from orbit.protocol.limits import Limits
from orbit.server.poller import Poller
from orbit.server.records.news import TASKS
from orbit.server.run.sweep import Sweeper
from orbit.server.wake import queue_key, subscription_key
from tests.support.platform.deliveries import Shop, open_node, proofs
from tests.support.platform.nodes import Api, running_node
from tests.support.platform.rows import sql, statement_counts
from tests.support.platform.workshop import Workshop
from tests.support.processes.waiting import eventually
from tests.support.wire.events_client import EventsClient, event_of
from tests.support.wire.worker_client import WorkerClient, registration, report

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.sandbox import MySQLServer
    from orbit.server.platform import Platform

pytestmark = pytest.mark.oceanbase


@pytest.fixture
async def platform(platform_dsn: DSN) -> AsyncIterator[Platform]:
    """The same news is only told again after an hour, however long a test takes."""
    platform = open_node(platform_dsn, limits=Limits(node_poll_s=3_600))
    yield platform
    await platform.pool.close()


async def test_nodes_notice_each_other_and_each_end(platform: Platform) -> None:
    first, second, third = (Poller(platform) for _ in range(3))

    async def others(*nodes: Poller) -> list[bool]:
        return [(await one.poll()).others for one in nodes]

    assert await others(first, first) == [False, False]
    assert await others(second, first, third, second) == [True] * 4
    await first.close()
    # The server releases the lock a moment after the connection has ended. Then the third node takes it.
    await eventually(lambda: others(second), lambda seen: seen == [False])
    assert await others(third, second) == [True, True]
    await second.close()
    await eventually(lambda: others(third), lambda seen: seen == [False])
    await third.close()


async def test_a_node_that_connects_again_is_not_missed(platform: Platform) -> None:
    """With several hosts, this happens every few seconds."""
    first, second = Poller(platform), Poller(platform)
    await first.poll()
    assert [(await second.poll()).others, (await first.poll()).others] == [True, True]
    await first._lane.hang_up()
    await eventually(lambda: platform.pool.read(_free_locks(first), budget_s=10))
    assert (await second.poll()).others
    await first.close()
    await second.close()


def _free_locks(poller: Poller) -> Callable[[Transaction], Awaitable[int]]:
    async def work(tx: Transaction) -> int:
        locks = sql("SELECT IS_FREE_LOCK(:first_lock) + IS_FREE_LOCK(:second_lock)")
        ((free,),) = await tx.fetch(locks, poller._locks)
        return int(free)

    return work


@pytest.mark.not_on_oceanbase
async def test_a_node_at_rest_needs_one_statement_for_each_pass(
    platform: Platform, platform_dsn: DSN, mysql: MySQLServer
) -> None:
    shop = await Shop.open(platform, platform_dsn)
    subscription = await shop.subscribe()
    sweeper = Sweeper(platform)
    try:
        with platform.wake.watch(subscription_key(subscription), queue_key(shop.caller.queue_id)) as watch:
            await sweeper.pass_once()
            before = await statement_counts(mysql, platform_dsn)
            for _ in range(3):
                assert await sweeper.pass_once() == 0
            assert await statement_counts(mysql, platform_dsn) - before == {"select": 3}
            assert not watch.notified
    finally:
        await sweeper._poller.close()


async def test_what_waits_is_told_at_once_and_then_now_and_then(platform: Platform, platform_dsn: DSN) -> None:
    shop = await Shop.open(platform, platform_dsn)
    subscription = await shop.subscribe()
    poller = Poller(platform)
    with (
        platform.wake.watch(subscription_key(subscription)) as consumer,
        platform.wake.watch(queue_key(shop.caller.queue_id)) as worker,
    ):

        async def told() -> tuple[bool, bool]:
            """Whether the next look notifies the consumer and the worker."""
            consumer.arm()
            worker.arm()
            await poller.poll()
            return consumer.notified, worker.notified

        assert await told() == (False, False)
        other = open_node(platform_dsn)
        # Another node commits, so only the poller can notify anybody here.
        await shop.through(other).submit()
        assert await told() == (True, True)
        assert await told() == (False, False)  # they have just been notified, and could not do anything
        await shop.ack(subscription, *proofs(await shop.claim(subscription)))
        await poller.poll()
        await shop.through(other).submit()
        assert await told() == (True, True)
        # One delivery is taken, and the next one arrives before the node looks again.
        await shop.ack(subscription, *proofs(await shop.claim(subscription)))
        await shop.through(other).submit()
        assert await told() == (True, True)
        assert await told() == (False, False)
        await other.pool.close()
    await poller.close()


@pytest.mark.parametrize(
    ("is_embedded", "age_s", "is_told"), [(True, -60, False), (True, 1, True), (False, 0, True), (False, -60, True)]
)
async def test_only_an_embedded_node_leaves_a_new_delivery_to_the_node_that_has_made_it(
    platform: Platform, platform_dsn: DSN, is_embedded: bool, age_s: int, is_told: bool
) -> None:
    """A time ahead keeps the delivery new, however long the test takes."""
    shop = await Shop.open(platform, platform_dsn)
    subscription = await shop.subscribe()
    await shop.submit()
    await Workshop(platform, shop.caller).sql(
        "UPDATE deliveries SET created_at = UTC_TIMESTAMP(6) - INTERVAL :s SECOND WHERE subscription_id = :id",
        s=age_s,
        id=subscription,
    )
    poller = Poller(replace(platform, parent_token=Secret.new() if is_embedded else None))
    with platform.wake.watch(subscription_key(subscription)) as consumer:
        await poller.poll()
    await poller.close()
    assert consumer.notified == is_told


async def test_delayed_tasks_wake_nobody_until_their_time_comes(platform: Platform, platform_dsn: DSN) -> None:
    shop = await Workshop.open(platform, platform_dsn)
    await shop.submit(priority=0)
    poller = Poller(platform)

    async def told(due_in_s: int) -> bool:
        await shop.sql(
            "UPDATE tasks SET available_at = UTC_TIMESTAMP(6) + INTERVAL :s SECOND"
            " WHERE queue_id = :queue AND priority = 0",
            s=due_in_s,
            queue=shop.queue_id,
        )
        with platform.wake.watch(queue_key(shop.queue_id)) as worker:
            await poller.poll()
            return worker.notified

    try:
        assert [await told(due_in_s) for due_in_s in (600, 1, 0, 600)] == [False, True, True, False]
        await asyncio.gather(*(shop.submit(priority=0) for _ in range(TASKS)))
        await shop.submit(priority=9)
        assert await told(600), "a task is due behind all those that the query reads"
    finally:
        await poller.close()


async def test_sessions_at_rest_get_what_another_node_commits(platform_dsn: DSN, credentials: dict[str, Any]) -> None:
    """They only look by themselves after an hour."""
    async with (
        running_node(platform_dsn, limits=Limits(node_rest_s=3_600)) as one,
        running_node(platform_dsn) as other,
        Api(other.base_url, credentials) as api,
    ):
        made = await api.subscribe(event_types=["task.submitted"])
        async with (
            EventsClient.open(one.base_url, credentials["token"], made.json()["subscription_id"]) as consumer,
            WorkerClient.open(one.base_url, credentials["token"], registration(api.queue_id), capacity=1) as worker,
        ):
            await consumer.capacity(1)
            for _ in range(2):
                task_id = (await api.submit()).json()["task"]["task_id"]

                delivery = await consumer.delivery()
                assert event_of(delivery)["task_id"] == task_id
                await consumer.ack(delivery.proof)
                assignment = await worker.assignment()
                assert assignment.task.task_id == task_id
                await worker.start(assignment.attempt)
                await worker.finish(report(assignment.attempt))

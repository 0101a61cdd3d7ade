"""Connections that end, or answers of MySQL that come late, while something is leased to the client."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Any

from structlog.testing import capture_logs

from orbit.mysql.pool import LanePool
from orbit.protocol.events.frames import Capacity, Delivery, Hello
from orbit.protocol.json.values import new_id
from orbit.protocol.session.machine import Requested
from orbit.runtime.lease_clock import now
from orbit.server.services.access import authenticate
from orbit.server.services.workers.new_tasks import kind_of
from orbit.server.web.sessions.consumer import Consumer
from tests.support.platform.nodes import PATIENT, Api, Node, patient_node
from tests.support.platform.rows import sql, waiting_for_lock
from tests.support.processes.waiting import eventually, until
from tests.support.suspension import suspend
from tests.support.timeouts import time_out
from tests.support.wire.events_client import DEADLINE_S, EventsClient, event_of, socket
from tests.support.wire.worker_client import TEXT, WorkerClient, registration, report
from toxiproxy import HoldCommit, MySQLProxy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    import pytest

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.sandbox import MySQLServer

SLOW_S = 5.0
"""How long a slow consumer needs to read one frame."""


async def until_given_back(api: Api, subscription_id: str) -> None:
    """Wait until the only delivery of a subscription is available again, without a lost attempt."""

    async def states() -> list[tuple[str, int]]:
        page = (await api.http.get(f"/v1/subscriptions/{subscription_id}/deliveries")).json()
        return [(one["state"], one["attempts"]) for one in page["deliveries"]]

    # A lease that ran out would leave its attempt spent.
    await eventually(states, lambda found: found == [("PENDING", 0)])


async def subscribed(api: Api, event_type: str) -> str:
    made = await api.subscribe(event_types=[event_type])
    subscription_id: str = made.json()["subscription_id"]
    return subscription_id


async def submitted(api: Api) -> str:
    task_id: str = (await api.submit()).json()["task"]["task_id"]
    return task_id


@asynccontextmanager
async def locked(dsn: DSN, table: str, key: str, value: str) -> AsyncIterator[None]:
    """Hold the lock of a row, as a slow transaction does."""
    pool = LanePool(dsn, 1, name="other")
    has, go_on = asyncio.Event(), asyncio.Event()

    async def lock(tx: Transaction) -> None:
        assert await tx.fetch(sql(f"SELECT 1 FROM {table} WHERE {key} = :value FOR UPDATE"), {"value": value})
        has.set()
        await go_on.wait()

    holding = asyncio.create_task(pool.run(lock, budget_s=DEADLINE_S))
    await has.wait()
    try:
        yield
    finally:
        go_on.set()
        await holding
        await pool.close()


@asynccontextmanager
async def behind_a_proxy(dsn: DSN) -> AsyncIterator[tuple[MySQLProxy, Node]]:
    async with (
        MySQLProxy(*dsn.hosts[0]) as proxy,
        patient_node(dsn.with_host("127.0.0.1", proxy.port), node_rest_s=3_600) as node,
    ):
        await node.stop_sweeping()
        yield proxy, node


async def test_a_new_task_is_not_assigned_to_a_worker_that_has_gone(
    mysql: MySQLServer, platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    token = credentials["token"]
    async with patient_node(platform_dsn) as node, Api(node.base_url, credentials) as api, asyncio.TaskGroup() as group:
        async with (
            AsyncExitStack() as lock,
            WorkerClient.open(node.base_url, token, registration(api.queue_id), capacity=1) as lost,
        ):
            await node.until_waiting(kind_of(api.queue_id, TEXT))
            await lock.enter_async_context(locked(platform_dsn, "queues", "queue_id", api.queue_id))
            submitting = group.create_task(submitted(api))
            await waiting_for_lock(mysql, platform_dsn, "queues")
            lost.connection.transport.abort()
            await until(lambda: not node.platform.wake.watched("instance:"))
        task_id = await submitting
        async with WorkerClient.open(node.base_url, token, registration(api.queue_id), capacity=1) as other:
            assert (await other.assignment()).task.task_id == task_id


async def test_a_node_that_stops_releases_what_its_last_commits_have_leased(
    platform_dsn: DSN, credentials: dict[str, Any], api: Api
) -> None:
    token, commit = credentials["token"], asyncio.Event()
    subscription_id = await subscribed(api, "task.succeeded")
    before = asyncio.all_tasks()
    async with AsyncExitStack() as running, AsyncExitStack() as clients:
        proxy, node = await running.enter_async_context(behind_a_proxy(platform_dsn))
        (forgetting,) = [one for one in asyncio.all_tasks() - before if one.get_name() == "retention"]
        await submitted(api)
        worker = await clients.enter_async_context(
            WorkerClient.open(node.base_url, token, registration(api.queue_id), capacity=1)
        )
        attempt = (await worker.assignment()).attempt
        await worker.start(attempt)
        await worker.capacity(0)
        consumer = await clients.enter_async_context(EventsClient.open(node.base_url, token, subscription_id))
        await consumer.capacity(1)
        await node.until_waiting(api.queue_id)
        held = proxy.arm(HoldCommit(commit))
        finishing = asyncio.create_task(worker.finish(report(attempt)))
        await held.wait(DEADLINE_S)
        stopping = asyncio.create_task(running.aclose())
        await asyncio.wait({forgetting})  # all connections have ended
        commit.set()
        await stopping
        await asyncio.wait({finishing})
        finishing.exception()
    await until_given_back(api, subscription_id)


async def test_a_connection_that_its_consumer_has_given_up_gets_no_more_events(
    platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    """The node does not know yet that the connection is dead."""
    token = credentials["token"]
    async with patient_node(platform_dsn) as node, Api(node.base_url, credentials) as api, AsyncExitStack() as later:
        subscription_id = await subscribed(api, "task.cancelled")
        async with EventsClient.open(node.base_url, token, subscription_id) as dead:
            await dead.capacity(16)
            await node.until_waiting(api.queue_id)
            other = EventsClient(await later.enter_async_context(socket(node.base_url, token)))
            await later.enter_async_context(other.reading())
            other_id = await subscribed(api, "task.submitted")
            await other.hello(Hello(subscription_id=other_id, consumer_id=dead.consumer_id))
            await other.capacity(16)
            again = EventsClient(await later.enter_async_context(socket(node.base_url, token)))
            await later.enter_async_context(again.reading())
            await again.hello(Hello(subscription_id=subscription_id, consumer_id=dead.consumer_id, held=()))
            await again.capacity(16)
            for _ in range(6):
                await api.cancel(await submitted(api))
            for _ in range(6):
                await again.delivery()
            assert dead.deliveries.empty()
            await other.delivery()  # it has the same consumer_id, but another subscription

            # It was not dead.
            await again.capacity(0)
            await dead.capacity(16)
            await api.cancel(await submitted(api))
            await dead.delivery()


async def test_a_delivery_that_waited_in_the_node_promises_only_the_rest_of_its_lease(
    node: Node, credentials: dict[str, Any], api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    subscription_id = await subscribed(api, "task.submitted")
    for _ in range(2):
        await submitted(api)
    consumer = Consumer(node.platform, await authenticate(node.platform.reads, credentials["token"]))
    await consumer.greet(Hello(subscription_id=subscription_id, consumer_id=new_id()))
    pushed: list[tuple[float, Delivery]] = []

    async def push(_: str, one: Delivery) -> None:
        pushed.append((now(), one))
        suspend(monkeypatch, SLOW_S)

    async def reply(_: object) -> None:
        """Nobody reads the answer."""

    pushing = asyncio.create_task(consumer.push_all(push))
    capacity = Requested(new_id(), "consumer.capacity", Capacity(sequence=1, capacity=2))
    await consumer.serve(capacity, reply, asyncio.get_running_loop().time() + DEADLINE_S)
    await until(lambda: len(pushed) == 2)
    pushing.cancel()
    await asyncio.wait({pushing})
    (_, first), (_, second) = pushed
    assert first.lease_until == second.lease_until
    assert (second.server_time - first.server_time).total_seconds() >= SLOW_S


async def test_what_is_leased_as_it_is_created_is_released_after_a_late_commit(
    mysql: MySQLServer, platform_dsn: DSN, credentials: dict[str, Any], api: Api
) -> None:
    commit = asyncio.Event()
    subscription_id, task_id = await subscribed(api, "task.cancelled"), await submitted(api)
    async with behind_a_proxy(platform_dsn) as (proxy, node), Api(node.base_url, credentials) as slow:
        async with EventsClient.open(node.base_url, credentials["token"], subscription_id) as lost:
            await lost.capacity(1)
            await node.until_waiting(api.queue_id)
            held = proxy.arm(HoldCommit(commit))
            cancelling = asyncio.create_task(slow.cancel(task_id))
            await held.wait(DEADLINE_S)
            lost.connection.transport.abort()
        await time_out(PATIENT.commit_s)
        assert (await cancelling).status_code == 503
        await waiting_for_lock(mysql, platform_dsn, "deliveries")
        commit.set()
        await until_given_back(api, subscription_id)


async def test_a_consumer_gets_what_its_claim_has_leased_with_a_late_commit(
    platform_dsn: DSN, credentials: dict[str, Any], api: Api
) -> None:
    commit = asyncio.Event()
    subscription_id, task_id = await subscribed(api, "task.submitted"), await submitted(api)
    with capture_logs() as logs:
        async with (
            behind_a_proxy(platform_dsn) as (proxy, node),
            EventsClient.open(node.base_url, credentials["token"], subscription_id) as consumer,
        ):
            held = proxy.arm(HoldCommit(commit))
            await consumer.capacity(1)
            await held.wait(DEADLINE_S)
            await time_out(PATIENT.commit_s)
            await until(lambda: any(line["event"] == "claim failed" for line in logs))
            commit.set()
            delivery = await consumer.delivery()
    assert (event_of(delivery)["task_id"], delivery.attempt) == (task_id, 1)


async def test_a_consumer_gets_events_while_another_transaction_waits_for_a_lock(
    mysql: MySQLServer, platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    async with patient_node(platform_dsn) as node, Api(node.base_url, credentials) as api:
        subscription_id = await subscribed(api, "task.cancelled")
        stuck, free = await submitted(api), await submitted(api)
        async with EventsClient.open(node.base_url, credentials["token"], subscription_id) as consumer:
            await consumer.capacity(8)
            await node.until_waiting(api.queue_id)
            async with locked(platform_dsn, "tasks", "task_id", stuck):
                cancelling = asyncio.create_task(api.cancel(stuck))
                await waiting_for_lock(mysql, platform_dsn, "tasks")
                await api.cancel(free)
                assert event_of(await consumer.delivery())["task_id"] == free
                assert node.platform.pool.tally.not_committed == 0  # it still waits
            await cancelling


async def test_a_worker_is_not_taken_by_a_submission_that_waits_for_a_lock(
    mysql: MySQLServer, platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    """A taken session confirms no capacity until the transaction is over."""
    async with (
        patient_node(platform_dsn) as node,
        Api(node.base_url, credentials) as api,
        WorkerClient.open(node.base_url, credentials["token"], registration(api.queue_id), capacity=1) as worker,
    ):
        await node.until_waiting(kind_of(api.queue_id, TEXT))
        async with locked(platform_dsn, "queues", "queue_id", api.queue_id):
            submitting = asyncio.create_task(submitted(api))
            await waiting_for_lock(mysql, platform_dsn, "queues")
            await worker.capacity(2)
            assert node.platform.pool.tally.not_committed == 0  # it still waits
        assert (await worker.assignment()).task.task_id == await submitting

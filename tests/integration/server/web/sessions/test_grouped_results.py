"""Results that nobody waits for are delivered in groups. The tests end the wait for a group themselves."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from orbit.runtime import throttle
from orbit.sdk import OrbitClient, WorkerFailure
from receiver import App
from receiver.app.gate import gate_of
from tests.support.platform.clients import saved
from tests.support.platform.nodes import Api, resting_node
from tests.support.platform.rows import rows
from tests.support.sdk.runners import counted, running
from tests.support.timeouts import time_out
from tests.support.wire.events_client import EventsClient, event_of
from tests.support.wire.worker_client import WorkerClient, registration, report

BATCH_S = 777.0


@pytest.fixture
async def node(platform_dsn, monkeypatch):
    monkeypatch.setattr(throttle, "BATCH_S", BATCH_S)
    async with resting_node(platform_dsn) as resting:
        yield resting
    for timer in asyncio.get_running_loop().timers():  # the next test has the same loop
        if timer.lasts(BATCH_S):
            timer.handle.cancel()


@asynccontextmanager
async def consuming(node, credentials):
    async with Api(node.base_url, credentials) as api:
        subscription = (await api.subscribe(event_types=["task.succeeded", "task.failed"])).json()["subscription_id"]
    async with EventsClient.open(node.base_url, credentials["token"], subscription) as client:
        await client.capacity(16)
        yield client


@pytest.fixture
async def consumer(node, credentials):
    async with consuming(node, credentials) as client:
        yield client


@pytest.fixture
async def run(node, api, credentials):
    """Runs one task when the consumer rests. The worker always has a free slot."""
    async with WorkerClient.open(node.base_url, credentials["token"], registration(api.queue_id), capacity=2) as worker:

        async def run_one(**given):
            await api.submit()
            attempt = (await worker.assignment()).attempt
            await worker.start(attempt)
            await node.until_waiting(api.queue_id)
            await worker.finish(report(attempt, **given))
            return attempt.task_id

        yield run_one


async def next_result(consumer):
    return event_of(await consumer.delivery())["task_id"]


async def pending(node, api):
    query = (
        "SELECT COUNT(*) FROM deliveries JOIN subscriptions USING (subscription_id)"
        " WHERE queue_id = :id AND deliveries.state = 'PENDING'"
    )
    return (await rows(node, query, id=api.queue_id))[0][0]


async def test_a_result_goes_at_once_after_a_silence_and_the_next_ones_go_together(node, api, consumer, run):
    assert await run(may_wait=True) == await next_result(consumer)

    waiting = [await run(may_wait=True) for _ in range(3)]
    assert await pending(node, api) == 3
    await time_out(BATCH_S)
    group = [await consumer.delivery() for _ in waiting]
    assert [event_of(one)["task_id"] for one in group] == waiting
    assert len({one.proof.lease_secret for one in group}) == 1  # each claim has its own secret

    await time_out(BATCH_S)
    assert await run(may_wait=True) == await next_result(consumer)


async def test_an_urgent_result_does_not_wait_for_the_group(node, api, consumer, run):
    assert await run(may_wait=True) == await next_result(consumer)
    waiting = await run(may_wait=True)

    assert await run() == await next_result(consumer)

    await time_out(BATCH_S)
    assert await next_result(consumer) == waiting


async def test_nothing_waits_if_the_worker_does_not_say_so(consumer, run):
    for _ in range(3):
        assert await run() == await next_result(consumer)


async def test_nothing_waits_if_several_subscriptions_get_the_result(node, credentials, consumer, run):
    async with consuming(node, credentials) as other:
        for _ in range(3):
            assert await run(may_wait=True) == await next_result(consumer) == await next_result(other)


async def test_a_runner_lets_only_a_success_wait(node, api, credentials, consumer, tmp_path):
    app = App()
    gate_of(app).has_blocked = lambda: False

    @app.task("text.normalize")
    async def work(fails: bool):
        if fails:
            raise WorkerFailure("TEST")

    async def run_one(*, fails):
        await node.until_waiting(api.queue_id)
        before = app.counts.confirmed
        task_id = (await api.submit(payload=fails)).json()["task"]["task_id"]
        await counted(app, lambda counts: counts.confirmed > before)
        return task_id

    async with OrbitClient(node.base_url, saved(tmp_path / "c.json", credentials)) as client, running(app, client):
        for fails in (False, True, True):
            assert await run_one(fails=fails) == await next_result(consumer)
        last = await run_one(fails=False)
        assert await pending(node, api) == 1
        await time_out(BATCH_S)
        assert await next_result(consumer) == last

"""Events gather while all workers are busy, and only then."""

import pytest

from orbit.runtime import load
from orbit.server.web.sessions import consumer as consumer_module
from tests.support.wire.events_client import EventsClient
from tests.support.wire.worker_client import WorkerClient, registration, report


@pytest.fixture
async def consumer(node, api, credentials, monkeypatch):
    """A consumer of results. Only a free slot ends its wait under load."""
    monkeypatch.setattr(consumer_module, "UNDER_LOAD_S", 3600)
    monkeypatch.setattr(load, "SHARE", 1e9)
    subscription = (await api.subscribe(event_types=["task.succeeded"])).json()["subscription_id"]
    async with EventsClient.open(node.base_url, credentials["token"], subscription) as client:
        await client.capacity(16)
        await node.until_waiting(credentials["queue_id"])
        yield client


@pytest.fixture
async def worker(node, credentials):
    async with WorkerClient.open(node.base_url, credentials["token"], registration(credentials["queue_id"])) as client:
        await client.capacity(1)
        yield client


async def run_one(worker):
    attempt = (await worker.assignment()).attempt
    await worker.start(attempt)
    await worker.finish(report(attempt))


async def test_results_come_together_when_a_slot_stays_free(api, consumer, worker):
    for _ in range(10):
        await api.submit()
    for _ in range(10):
        await run_one(worker)

    secrets = [(await consumer.delivery()).proof.lease_secret for _ in range(10)]
    # Each claim has its own secret. The search for the next task can be over before the last one has ended.
    assert len(set(secrets[5:-1])) == 1


async def test_a_chain_of_results_never_waits_even_if_it_fills_the_only_slot(api, consumer, worker):
    for _ in range(6):
        await api.submit()
        await run_one(worker)
        await consumer.ack((await consumer.delivery()).proof)

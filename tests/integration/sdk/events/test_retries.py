"""A handler that raises RetryLater, with a real node and with one that knows no delays."""

import asyncio

import pytest

from orbit.protocol.events.delays import Delay
from orbit.sdk import DeliveryState, OrbitClient, RetryLater
from orbit.server.services.events import failures
from tests.support.platform.clients import cancelled, saved, states, subscribe
from tests.support.processes.waiting import eventually
from tests.support.sdk.consuming import Script, consuming, counted
from tests.support.wire.fake_orbit import Cut, FakeOrbit


@pytest.fixture
async def client(node, credentials, tmp_path):
    async with OrbitClient(node.base_url, saved(tmp_path / "credentials.json", credentials)) as opened:
        yield opened


def failing_once(error):
    async def act(delivery):
        if delivery.epoch == 1:
            raise error

    return Script(act)


@pytest.mark.parametrize(("started", "attempt"), [(True, 2), (False, 1)])
async def test_an_event_comes_again_after_its_delay(client, started, attempt):
    subscription = await subscribe(client)
    script = failing_once(RetryLater(0.05, started=started))
    async with consuming(client, subscription, script) as consumer:
        await cancelled(client)
        await counted(consumer, lambda counts: counts.acknowledged == 1)
    assert [(one.epoch, one.attempt) for one in script.calls] == [(1, 1), (2, attempt)]


async def test_failures_wait_outside_the_window_and_return_in_half_of_the_consumer(client, monkeypatch):
    monkeypatch.setattr(failures, "PAGE", 4)
    subscription, repaired = await subscribe(client, window=8), asyncio.Event()
    await asyncio.gather(*(cancelled(client) for _ in range(9)))

    async def act(delivery):
        if len(script.calls) <= 9:
            raise RetryLater(3_600, cause="no\ntable")
        if delivery.epoch > 1:
            await repaired.wait()

    script = Script(act)
    async with consuming(client, subscription, script, concurrency=4, prefetch=0) as consumer:
        await eventually(
            lambda: client.list_failures(subscription), lambda one: one.causes and one.causes[0].waiting == 9
        )
        waiting = (await client.list_deliveries(subscription, state=DeliveryState.LEASED)).deliveries
        assert [one.cause for one in waiting] == ["no\\ntable"] * 9

        assert await client.retry_failed(subscription) == 9
        await counted(consumer, lambda counts: counts.running == 2)
        await cancelled(client)
        counts = await counted(consumer, lambda counts: counts.acknowledged == 1)
        assert (counts.running, counts.received) == (2, 12)

        repaired.set()
        await counted(consumer, lambda counts: counts.acknowledged == 10)
        assert await states(client, subscription) == [("ACKED", 1)] * 10


@pytest.mark.parametrize("keep_cause", [False, True])
async def test_failures_that_are_made_due_get_one_attempt_back_and_can_keep_their_cause(client, keep_cause):
    subscription = await subscribe(client)
    await cancelled(client)
    async with consuming(client, subscription, failing_once(RetryLater(3_600, cause="broken"))) as consumer:
        before = await eventually(lambda: client.list_failures(subscription), lambda one: one.causes)
        await consumer.stop(5)
        assert [(group.waiting, group.due) for group in before.causes] == [(1, 0)]

        assert [await client.retry_failed(subscription, keep_cause=keep_cause) for _ in range(2)] == [1, keep_cause]
        groups = (await client.list_failures(subscription)).causes
        assert [(group.waiting, group.due) for group in groups] == [(1, 1)] * keep_cause
        assert await client.retry_failed(subscription) == keep_cause
        assert await states(client, subscription) == [("PENDING", 0)]


@pytest.mark.parametrize(
    ("error", "sent"),
    [
        (RetryLater(1.5, cause="x"), {"started": True, "delay_ms": 1500, "cause": "x"}),
        (RetryLater(1, started=False, cause=""), {"started": False, "delay_ms": 1000}),
        (RetryLater(1, discarded=True), {"started": True, "delay_ms": 1000, "discarded": True}),
        (RetryLater(0, started=False), {"started": False}),
        (RetryLater(-1), {"started": True, "delay_ms": 0}),
        (RetryLater(10**400, cause="\ud800" + "x" * 300),
         {"started": True, "delay_ms": 86_400_000, "cause": "\\ud800" + "x" * 193 + "…"}),
        (ExceptionGroup("", [RetryLater(1), RetryLater(2, started=False)]), {"started": True, "delay_ms": 2000}),
        (ExceptionGroup("", [RetryLater(1, started=False), KeyError()]), {"started": True}),
    ],
)  # fmt: skip
async def test_what_the_release_says(error, sent):
    async with FakeOrbit() as orbit:
        async with consuming(orbit.client(), orbit.subscription_id, failing_once(error)) as consumer:
            orbit.emit()
            await orbit.until(lambda: orbit.saw("event.release"))
            assert not consumer.paused
        (item,) = orbit.saw("event.release")[0].deliveries
        assert {name: value for name, value in item.to_body().items() if name not in item.proof.to_body()} == sent


async def test_on_invalid_can_delay_and_a_lost_answer_is_repeated_with_the_delay():
    def on_invalid(_):
        raise RetryLater(4, cause="invalid")

    async with FakeOrbit() as orbit:
        async with consuming(orbit.client(), orbit.subscription_id, Script(), on_invalid=on_invalid) as consumer:
            orbit.misbehave("event.release", Cut())
            delivery = orbit.emit({"event_id": "none"})
            await orbit.until(lambda: len(orbit.saw("event.release")) == 2)
        first, second = orbit.saw("event.release")
        assert first == second
        assert (delivery.delay, delivery.attempts, consumer.counts.invalid) == (Delay(4_000, "invalid"), 1, 1)

"""A node of an earlier release stops a program at its start, and is an outage later."""

import asyncio

import pytest

from orbit.protocol.version import VERSION
from orbit.sdk import EventConsumer, NodeTooOld
from tests.support.sdk.consuming import Script, consuming
from tests.support.sdk.runners import quick, running
from tests.support.wire.fake_orbit import FakeOrbit
from tests.support.wire.fake_workers import FakeWorkers

WAIT_S = 20.0


def new_runner():
    runner = quick()
    runner.handler("text.normalize", version="v1", payload_version="v1")(lambda payload: payload)
    return runner


async def test_a_node_announces_its_release(api):
    assert (await api.http.get("/v1/permissions")).json()["version"] == VERSION


async def test_a_consumer_does_not_start_on_an_old_node():
    async with FakeOrbit() as orbit, orbit.client() as client:
        orbit.version = None
        with pytest.raises(NodeTooOld, match=f"0.13.0 or older.*{VERSION}.*orbit-admin migrate"):
            await asyncio.wait_for(EventConsumer(client, orbit.subscription_id, Script()).run(), WAIT_S)
        assert orbit.saw("consumer.capacity") == []


async def test_a_runner_does_not_start_on_an_old_node():
    async with FakeWorkers() as orbit, orbit.client() as client:
        orbit.version = "0.12.0"
        with pytest.raises(NodeTooOld, match=f"0.12.0.*{VERSION}"):
            await asyncio.wait_for(new_runner().run(client), WAIT_S)
        assert orbit.saw("worker.capacity") == []


async def test_a_running_consumer_waits_for_a_newer_node(caplog):
    async with FakeOrbit() as orbit, consuming(orbit.client(), orbit.subscription_id, Script()):
        await orbit.until(lambda: orbit.saw("consumer.capacity") != [])
        orbit.version = None
        orbit.connection.cut()
        delivery = orbit.emit()
        await orbit.until(lambda: orbit.dials > 3)
        assert delivery.attempts == 0
        orbit.version = VERSION
        await orbit.until(lambda: delivery.state == "ACKED")
    assert "0.13.0 or older" in caplog.text


async def test_a_running_runner_waits_for_a_newer_node(caplog):
    async with FakeWorkers() as orbit, orbit.client() as client, running(new_runner(), client):
        await orbit.until(lambda: orbit.saw("worker.capacity") != [])
        orbit.version = None
        orbit.connection.cut()
        await orbit.until(lambda: orbit.dials > 3)
        announced = len(orbit.saw("worker.capacity"))
        orbit.version = VERSION
        await orbit.until(lambda: len(orbit.saw("worker.capacity")) > announced)
    assert "0.13.0 or older" in caplog.text

"""The consumer behind a relay that drops, cuts and holds single frames, on a real platform over real MySQL."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pytest

from orbit.protocol.limits import Limits
from orbit.sdk import OrbitClient
from tests.support.platform.clients import cancelled, saved, states, subscribe
from tests.support.platform.deliveries import end_leases
from tests.support.platform.rows import rows
from tests.support.processes.waiting import eventually
from tests.support.sdk.consuming import Script, consuming, counted
from tests.support.timeouts import time_out, timing_out
from toxiproxy import CutAtFrame, End, FrameRelay, HoldFrame

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Node

# The tests end this limit themselves, and know it by a length that no other has.
LIMITS = Limits(control_s=13.0)


@pytest.fixture
async def relay(node: Node) -> AsyncIterator[FrameRelay]:
    address = urlsplit(node.base_url)
    async with FrameRelay(str(address.hostname), int(address.port or 0)) as running:
        yield running


@pytest.fixture
async def direct(node: Node, credentials: dict[str, Any], tmp_path: Path) -> AsyncIterator[OrbitClient]:
    """A client beside the relay."""
    async with OrbitClient(node.base_url, saved(tmp_path / "credentials.json", credentials)) as opened:
        yield opened


def acks(relay: FrameRelay) -> int:
    """How many event.ack frames the client sent."""
    return sum(entry.point.name == "CLIENT_FRAME" and entry.command == "event.ack" for entry in relay.journal)


async def test_an_ack_whose_answer_is_dropped_is_reported_again_with_the_same_proof(
    node: Node, relay: FrameRelay, direct: OrbitClient
) -> None:
    subscription_id = await subscribe(direct)
    armed = relay.drop("ack", answers="event.ack")
    script = Script()
    client = OrbitClient(relay.url, direct.credentials, limits=LIMITS)
    async with consuming(client, subscription_id, script) as consumer:
        await cancelled(direct)
        await armed.wait(20)
        [(state, epoch, first_acked_at)] = await rows(node, DELIVERY, subscription_id=subscription_id)
        assert (state, epoch, consumer.counts.acknowledged) == ("ACKED", 1, 0)
        await time_out(LIMITS.control_s)
        counts = await counted(consumer, lambda counts: counts.acknowledged == 1)
    assert armed.fired
    assert acks(relay) == 2
    # One receipt: the second report found the first one and changed nothing.
    assert await rows(node, DELIVERY, subscription_id=subscription_id) == [("ACKED", 1, first_acked_at)]
    assert await states(direct, subscription_id) == [("ACKED", 1)]
    assert len(script.calls) == 1
    assert (counts.received, counts.pending, counts.reconnects) == (1, 0, 1)


@pytest.mark.parametrize("end", [End.FIN, End.RST])
async def test_a_connection_cut_before_the_verdict_costs_nothing(
    relay: FrameRelay, direct: OrbitClient, end: End
) -> None:
    subscription_id = await subscribe(direct)
    armed = relay.arm(CutAtFrame("ack", answers="event.ack", end=end))
    script = Script()
    async with consuming(OrbitClient(relay.url, direct.credentials), subscription_id, script) as consumer:
        await cancelled(direct)
        counts = await counted(consumer, lambda counts: counts.acknowledged == 1)
    assert armed.fired
    assert await states(direct, subscription_id) == [("ACKED", 1)]
    assert (len(script.calls), counts.received, counts.reconnects) == (1, 1, 1)


async def test_a_link_that_is_reset_before_each_delivery_spends_no_attempts(
    relay: FrameRelay, direct: OrbitClient
) -> None:
    """It dials through, is welcomed, and ends: many times more often than the deliveries have attempts."""
    subscription_id = await subscribe(direct, attempt_budget=3)
    faults = [relay.arm(CutAtFrame("event.deliver", end=End.RST, when="before")) for _ in range(10)]
    script = Script()
    async with consuming(OrbitClient(relay.url, direct.credentials), subscription_id, script) as consumer:
        for _ in range(3):
            await cancelled(direct)
        counts = await counted(consumer, lambda counts: counts.acknowledged == 3)
    assert all(fault.fired for fault in faults)
    assert (counts.received, counts.reconnects) == (3, 10)
    assert await states(direct, subscription_id) == [("ACKED", 1)] * 3


async def test_an_ack_cut_on_its_way_is_reported_on_the_next_connection(relay: FrameRelay, direct: OrbitClient) -> None:
    subscription_id = await subscribe(direct)
    armed = relay.arm(CutAtFrame("event.ack", direction="client"))
    script = Script()
    async with consuming(OrbitClient(relay.url, direct.credentials), subscription_id, script) as consumer:
        await cancelled(direct)
        await counted(consumer, lambda counts: counts.acknowledged == 1)
    assert armed.fired
    assert await states(direct, subscription_id) == [("ACKED", 1)]
    assert len(script.calls) == 1


async def test_a_half_open_link_is_noticed_and_replaced(relay: FrameRelay, direct: OrbitClient) -> None:
    subscription_id = await subscribe(direct)
    # From the confirmation of the second capacity on, nothing passes and nothing is closed.
    armed = relay.arm(CutAtFrame("ack", answers="consumer.capacity", nth=2, end=End.SILENCE))
    script = Script()
    client = OrbitClient(relay.url, direct.credentials, limits=replace(LIMITS, heartbeat_s=0.2))
    async with consuming(client, subscription_id, script) as consumer:
        await armed.wait(20)
        # The platform still believes in the dead connection, and leases the event to it.
        await cancelled(direct)
        await eventually(lambda: states(direct, subscription_id), lambda found: found == [("LEASED", 1)])
        await time_out(LIMITS.control_s)
        counts = await counted(consumer, lambda counts: counts.acknowledged == 1)
    assert armed.fired
    assert counts.reconnects == 1
    assert len(script.calls) == 1


async def test_a_welcome_that_is_dropped_costs_a_dial(relay: FrameRelay, direct: OrbitClient) -> None:
    subscription_id = await subscribe(direct)
    armed = relay.drop("consumer.welcome")
    client = OrbitClient(relay.url, direct.credentials, limits=LIMITS)
    async with consuming(client, subscription_id, Script()) as consumer, timing_out(LIMITS.control_s, after=armed):
        await cancelled(direct)
        await counted(consumer, lambda counts: counts.acknowledged == 1)
    assert armed.fired


async def test_a_delivery_that_is_dropped_comes_again_when_its_lease_ends(
    relay: FrameRelay, direct: OrbitClient, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(direct)
    armed = relay.drop("event.deliver")
    script = Script()
    client = OrbitClient(relay.url, direct.credentials)
    async with consuming(client, subscription_id, script) as consumer:
        await cancelled(direct)
        await armed.wait(20)
        await end_leases(platform_dsn, subscription_id)
        await counted(consumer, lambda counts: counts.acknowledged == 1)
    assert armed.fired
    assert [call.attempt for call in script.calls] == [2]
    assert await states(direct, subscription_id) == [("ACKED", 2)]


async def test_a_verdict_that_is_held_until_the_consumer_stops_is_waited_for(
    relay: FrameRelay, direct: OrbitClient
) -> None:
    subscription_id = await subscribe(direct)
    released = asyncio.Event()
    armed = relay.arm(HoldFrame("ack", answers="event.ack", until=released))
    script = Script()
    async with consuming(OrbitClient(relay.url, direct.credentials), subscription_id, script) as consumer:
        await cancelled(direct)
        await armed.wait(20)
        stopping = asyncio.create_task(consumer.stop(10.0))
        await asyncio.sleep(0)
        assert consumer.counts.pending == 1
        released.set()
        await stopping
        assert (consumer.counts.acknowledged, consumer.counts.pending) == (1, 0)
    assert armed.fired


DELIVERY = "SELECT state, epoch, acked_at FROM deliveries WHERE subscription_id = :subscription_id"

"""What `receiver consume --http` tells the monitoring, before, during and after trouble."""

from __future__ import annotations

import asyncio
import signal
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

import httpx
import pytest

from orbit.mysql.errors import CommitUnconfirmed
from orbit.mysql.pool import LanePool
from orbit.runtime.address import Address, parse_address
from orbit.sdk import Credentials, Delivery, EventConsumer, OrbitClient, Secret
from receiver.core.handler.mistakes import Mistakes
from receiver.core.inbox.health import Health
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.observe.monitor import Monitor
from receiver.core.observe.tally import Tally
from receiver.core.quarantine.keeper import QuarantineWriter
from receiver.core.quarantine.rows import Quarantine
from receiver.core.restore.loss import LossCheck
from receiver.core.restore.watch import LossWatch
from tests.support.platform.nodes import Api, Node
from tests.support.processes.resources import MIB, bounded
from tests.support.processes.scraped import Scraped, documented
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    message,
    outcome,
)
from tests.support.wire.events import QUEUE, an_event, an_id
from tests.support.wire.flood import flood

if TYPE_CHECKING:
    from tests.support.receiver.fixtures.database import ReceiverDatabase


@pytest.fixture
def variables(variables: dict[str, str]) -> dict[str, str]:
    return {**variables, "RECEIVER_HTTP": "127.0.0.1:0"}


@pytest.mark.with_features
async def test_metrics_and_health_follow_what_happens(
    receiver: ReceiverDatabase, variables: dict[str, str], api: Api
) -> None:
    for _ in range(5):
        await cancelled_task(api)
    async with ReceiverProcess("consume", variables=variables) as process, httpx.AsyncClient(timeout=30) as client:
        (line,) = await process.logged(message("monitoring"))
        client.base_url = f"http://{line['address']}"
        await process.logged(outcome("applied"), count=5)

        assert (await client.get("/livez")).status_code == 200
        ready = await client.get("/readyz")
        assert (ready.status_code, ready.json()["status"]) == (200, "ready")
        assert set(ready.json()["checks"]) == {"database", "orbit", "outage", "handler", "draining"}
        metrics = Scraped((await client.get("/metrics")).text)
        assert metrics["receiver_events_total", "applied"] == 5
        assert metrics["receiver_events_total", "event_conflict"] == 0
        assert metrics["receiver_event_age_seconds_count"] == 5
        assert metrics["receiver_connected"] == 1
        assert metrics["receiver_last_applied_timestamp_seconds"] > 0
        assert 1 <= metrics["receiver_commits_total"] <= 5
        without_app = {"receiver_tasks_waiting": set(), "receiver_beat_in_charge": set()}
        assert metrics.families("receiver_") == documented("receiver_") | without_app

        await receiver.sql("RENAME TABLE receiver_inbox TO elsewhere")
        answer = await eventually(lambda: client.get("/readyz"), lambda answer: answer.status_code != 200)
        assert answer.json()["checks"]["database"].startswith("a table or a column is missing (error 1146)")
        assert (await client.get("/livez")).status_code == 200

        await cancelled_task(api)
        await process.logged(outcome("unavailable"))
        assert (await client.get("/readyz")).json()["checks"]["outage"].startswith("events cannot be stored")
        assert Scraped((await client.get("/metrics")).text)["receiver_outage"] == 1
        await receiver.sql("RENAME TABLE elsewhere TO receiver_inbox")
        await process.logged(message("database available again"))
        await eventually(lambda: client.get("/readyz"), lambda answer: answer.status_code == 200)
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")


@pytest.mark.long
async def test_silent_connections_keep_nobody_out(
    receiver: ReceiverDatabase, variables: dict[str, str], api: Api
) -> None:
    async with ReceiverProcess("consume", variables=variables) as process, httpx.AsyncClient(timeout=30) as client:
        (line,) = await process.logged(message("monitoring"))
        await process.logged(message("consuming"))
        address = parse_address(line["address"])
        async with bounded(process.pid, 8 * MIB):
            flooding = asyncio.create_task(opened(address, 500))
            probes = 0
            while not flooding.done() or probes < 10:
                assert (await client.get(f"http://{address}/livez")).status_code == 200
                probes += 1
                await asyncio.sleep(0.1)
            await flooding
            await cancelled_task(api)
            await process.logged(outcome("applied"))


async def opened(address: Address, count: int) -> None:
    async with flood(address, count):
        pass


async def test_events_in_doubt_are_settled_by_the_rows_that_can_be_read(receiver: ReceiverDatabase) -> None:
    async def handle(_: Delivery) -> None:
        """Never called."""

    credentials = Credentials(queue_id=QUEUE, token=Secret("t" * 43))
    async with OrbitClient("http://127.0.0.1:1", credentials) as client, AsyncExitStack() as stack:
        lanes = LanePool(receiver.dsns.run, 1, name="test")
        stack.push_async_callback(lanes.close)
        store = UncheckedStore(lanes, consumer_name=NAME, queue_id=QUEUE)
        tally = Tally()
        monitor = Monitor(
            consumer=EventConsumer(client, "0" * 32, handle),
            store=store,
            quarantine=(quarantine := Quarantine(lanes, consumer_name=NAME, queue_id=QUEUE)),
            keeper=QuarantineWriter(quarantine),
            lanes=lanes,
            database=(health := Health()),
            loss=LossWatch(LossCheck(client, lanes, {}, "0" * 32), None),
            tally=tally,
            mistakes=Mistakes(),
            draining=asyncio.Event(),
        )
        stack.push_async_callback(monitor.close)
        await store.apply(an_event(1))
        for number in (1, 2):
            health.record_unconfirmed(an_event(number), CommitUnconfirmed(None, number))
        metrics = Scraped((await monitor.metrics()).body.decode())
    assert list(health.in_doubt) == [an_id(2)]
    assert metrics["receiver_unconfirmed_events"] == 1
    assert metrics["receiver_oldest_unconfirmed_seconds"] > 0


@pytest.mark.long
async def test_an_address_in_use_ends_it_before_it_takes_anything(
    ran: Commands, variables: dict[str, str], node: Node
) -> None:
    taken = node.base_url.removeprefix("http://")
    answer = await ran.one("consume", "--http", taken, variables=variables)
    assert answer[:2] == (1, "")
    reason = "Address already in use (the address in --http or RECEIVER_HTTP)"
    assert answer.said == [f"error: cannot listen on {taken}: {reason}"]


async def test_an_address_without_a_host_is_a_usage_error(ran: Commands, variables: dict[str, str]) -> None:
    answer = await ran.one("consume", "--http", ":9464", variables=variables)
    assert answer[:2] == (2, "")
    assert answer.said[-1].startswith("Error: Invalid value for '--http'")
    assert answer.said[-1].endswith("must be HOST:PORT")

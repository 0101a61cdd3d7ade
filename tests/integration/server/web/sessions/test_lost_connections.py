"""Connections of consumers that break at any moment, under load."""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.json.values import new_id
from orbit.server.web.sessions.consumer import Consumer
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.platform.rows import rows
from tests.support.wire.events_client import DEADLINE_S, EventsClient

if TYPE_CHECKING:
    import pytest

    from orbit.mysql.dsn import DSN
    from orbit.server.web.sessions.service import Push

pytestmark = pytest.mark.lowest

CONSUMERS = 6
CONNECTIONS = 25
LEASED = "SELECT delivery_id, epoch FROM deliveries WHERE subscription_id = :id AND state = 'LEASED'"


@pytest.mark.long
async def test_what_was_not_sent_does_not_stay_leased(platform_dsn: DSN, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: set[tuple[str, int]] = set()
    push_all = Consumer.push_all

    async def noting(self: Consumer, push: Push) -> None:
        async def noted(name: str, body: Any) -> None:
            sent.add((body.proof.delivery_id, body.proof.epoch))
            await push(name, body)

        await push_all(self, noted)

    monkeypatch.setattr(Consumer, "push_all", noting)
    credentials = await fresh_credentials(platform_dsn)
    async with running_node(platform_dsn, lanes=4) as node, Api(node.base_url, credentials) as api:
        made = await api.subscribe(event_types=["task.submitted"], window=1000)
        subscription_id = made.json()["subscription_id"]

        all_served = asyncio.Barrier(CONSUMERS)

        async def submit() -> None:
            for _ in range(10):
                await api.submit_many(*((new_id(), api.task()) for _ in range(200)))

        async def connect(draw: random.Random) -> None:
            for number in range(CONNECTIONS):
                async with EventsClient.open(node.base_url, credentials["token"], subscription_id) as consumer:
                    asking = asyncio.create_task(consumer.capacity(16))
                    if number == 0:
                        await consumer.delivery()
                        await all_served.wait()  # the leases of lost connections would fill the window
                    else:
                        await asyncio.sleep(draw.uniform(0, 0.03))  # to break at another moment each time
                    consumer.connection.transport.abort()
                    await asyncio.wait({asking})
                    asking.exception()

        await asyncio.gather(submit(), *(connect(random.Random(seed)) for seed in range(CONSUMERS)))
        async with asyncio.timeout(DEADLINE_S):
            while {tuple(row) for row in await rows(node, LEASED, id=subscription_id)} - sent:
                await asyncio.sleep(0.05)
    assert len(sent) >= CONSUMERS

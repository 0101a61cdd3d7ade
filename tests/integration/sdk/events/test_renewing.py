"""Handlers that need longer than a lease keep their delivery, but only on nodes that know how to renew it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from orbit.protocol.json.values import Secret
from orbit.protocol.limits import Limits
from orbit.sdk import Credentials, Delivery, OrbitClient
from tests.support.platform.nodes import Api, running_node
from tests.support.platform.rows import rows
from tests.support.sdk.consuming import Script, consuming, counted
from tests.support.wire.fake_orbit import FakeOrbit

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN

LEASE_S = 1.5
PASSED = "SELECT UTC_TIMESTAMP(6) > created_at + INTERVAL 4 SECOND FROM deliveries WHERE subscription_id = :id"


async def test_a_handler_may_take_several_leases(platform_dsn: DSN, credentials: dict[str, Any]) -> None:
    limits = Limits(delivery_lease_s=LEASE_S)
    async with running_node(platform_dsn, limits=limits) as node, Api(node.base_url, credentials) as api:
        subscription = (await api.subscribe()).json()["subscription_id"]

        async def work(_: Delivery) -> None:
            while (await rows(node, PASSED, id=subscription)) != [(1,)]:
                await asyncio.sleep(0.1)

        script = Script(work)
        given = Credentials(queue_id=credentials["queue_id"], token=Secret(credentials["token"]))
        client = OrbitClient(node.base_url, given, limits=limits)
        async with consuming(client, subscription, script) as consumer:
            task = (await api.submit()).json()["task"]["task_id"]
            await api.cancel(task)
            counts = await counted(consumer, lambda counts: counts.acknowledged == 1)
        assert (counts.received, len(script.calls)) == (1, 1)
        statement = "SELECT state, attempts, epoch FROM deliveries WHERE subscription_id = :id"
        assert await rows(node, statement, id=subscription) == [("ACKED", 1, 1)]


async def test_renewals_are_only_sent_to_a_platform_that_knows_them() -> None:
    limits = Limits(delivery_lease_s=0.9)
    async with FakeOrbit() as newer, FakeOrbit() as older:
        older.renewable_s = None
        release = asyncio.Event()

        async def work(_: Delivery) -> None:
            await release.wait()

        both = [Script(work), Script(work)]
        async with (
            consuming(newer.client(), newer.subscription_id, both[0], limits=limits, alone=False),
            consuming(older.client(), older.subscription_id, both[1], limits=limits, alone=False) as consumer,
        ):
            older.emit(lease_s=0.9)
            await both[1].until(lambda: len(both[1].calls) == 1)
            newer.emit(lease_s=0.9)
            # By now, the older platform would have got one too.
            await newer.until(lambda: len(newer.saw("event.renew")) == 3)
            assert older.saw("event.renew") == []
            release.set()
            await counted(consumer, lambda counts: counts.acknowledged == 1)


async def test_the_leases_of_more_handlers_than_fit_into_a_request_are_all_renewed() -> None:
    release = asyncio.Event()

    async def work(_: Delivery) -> None:
        await release.wait()

    options = {"limits": Limits(delivery_lease_s=3), "concurrency": 400}
    async with FakeOrbit() as orbit, consuming(orbit.client(), orbit.subscription_id, Script(work), **options):
        held = {orbit.emit(lease_s=3).delivery_id for _ in range(400)}
        try:
            await orbit.until(
                lambda: held == {p.delivery_id for one in orbit.saw("event.renew") for p in one.deliveries}
            )
        finally:
            release.set()
        assert {one.epoch for one in orbit.deliveries.values()} == {1}

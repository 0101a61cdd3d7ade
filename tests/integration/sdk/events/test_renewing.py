"""Handlers that need longer than a lease keep their delivery, but only on nodes that know how to renew it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from orbit.protocol.json.values import Secret
from orbit.protocol.limits import Limits
from orbit.sdk import Credentials, OrbitClient
from orbit.sdk.events.renewing import BATCH_MAX
from tests.support.platform.nodes import Api, Node
from tests.support.platform.rows import rows
from tests.support.processes.waiting import eventually
from tests.support.sdk.consuming import Script, consuming, counted
from tests.support.suspension import let_pass
from tests.support.wire.fake_orbit import FakeOrbit

if TYPE_CHECKING:
    import pytest

# A consumer takes only the pause between two looks for due renewals from this. Its leases are those of the platform.
EAGER = Limits(delivery_lease_s=0.1)
AGED = "UPDATE deliveries SET lease_until = lease_until - INTERVAL 15 SECOND WHERE subscription_id = :id"
RENEWED = "SELECT 1 FROM deliveries WHERE subscription_id = :id AND lease_until > UTC_TIMESTAMP(6) + INTERVAL 15 SECOND"


async def test_a_handler_may_take_several_leases(
    node: Node, api: Api, credentials: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    subscription = (await api.subscribe()).json()["subscription_id"]
    release = asyncio.Event()
    script = Script(lambda _: release.wait())
    given = Credentials(queue_id=credentials["queue_id"], token=Secret(credentials["token"]))
    async with consuming(OrbitClient(node.base_url, given), subscription, script, limits=EAGER) as consumer:
        await api.cancel((await api.submit()).json()["task"]["task_id"])
        await counted(consumer, lambda counts: counts.running == 1)
        for _ in range(5):
            await rows(node, AGED, id=subscription)
            await let_pass(monkeypatch, 15)
            await eventually(lambda: rows(node, RENEWED, id=subscription))
        release.set()
        counts = await counted(consumer, lambda counts: counts.acknowledged == 1)
    assert (counts.received, len(script.calls)) == (1, 1)
    statement = "SELECT state, attempts, epoch FROM deliveries WHERE subscription_id = :id"
    assert await rows(node, statement, id=subscription) == [("ACKED", 1, 1)]


async def test_the_leases_of_more_handlers_than_fit_into_a_request_are_all_renewed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    release = asyncio.Event()
    script, many = Script(lambda _: release.wait()), 2 * BATCH_MAX + 1
    async with (
        FakeOrbit() as orbit,
        consuming(orbit.client(), orbit.subscription_id, script, limits=EAGER, concurrency=many) as consumer,
    ):
        held = {orbit.emit().delivery_id for _ in range(many)}
        await counted(consumer, lambda counts: counts.running == many)
        await let_pass(monkeypatch, 11)
        await orbit.until(lambda: held == {p.delivery_id for one in orbit.saw("event.renew") for p in one.deliveries})
        release.set()
        assert {one.epoch for one in orbit.deliveries.values()} == {1}

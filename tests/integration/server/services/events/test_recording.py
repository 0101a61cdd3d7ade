"""A consumer says without a lease that an event is owed, stored or given up."""
# ruff: noqa: F811 - the imported fixtures are arguments

import asyncio

import pytest

from orbit.sdk import DeliveryState, EventConsumer, HTTPError, OrbitClient, ReplaySource
from tests.integration.receiver.core.commands.test_permissions import CONSUME, narrow
from tests.integration.server.services.events.test_closing import client  # noqa: F401
from tests.integration.server.services.events.test_gaps import Subscriber, result, shop  # noqa: F401
from tests.support.database import admin
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import deliveries, receiver_variables


async def change(dsn, event_id, assignments):
    await admin.sql(dsn, f"UPDATE deliveries SET {assignments} WHERE event_id = %s", event_id)


async def checkpoint_behind_all(shop, result, dsn):
    """Acknowledge a further event, and return a checkpoint behind it."""
    await shop.orbit.record_events(shop.id, [await result()], DeliveryState.ACKED)
    await admin.sql(dsn, "UPDATE deliveries SET created_at = '2020-01-01' WHERE subscription_id = %s", shop.id)
    checkpoint = (await shop.orbit.list_acknowledged(shop.id)).checkpoint
    assert (await shop.orbit.list_acknowledged(shop.id, checkpoint)).event_ids == []
    return checkpoint


@pytest.mark.oceanbase
@pytest.mark.parametrize("state", ["PENDING", "EXPIRED", "DISCARDED", "ACKED"])
async def test_a_checkpoint_sees_a_stored_retry(shop, result, platform_dsn, state):
    event_id = await result()
    await change(platform_dsn, event_id, f"state = '{state}'")
    (before,) = await deliveries(platform_dsn, shop.id)
    checkpoint = await checkpoint_behind_all(shop, result, platform_dsn)

    for _ in range(2):
        recorded = await shop.orbit.record_events(shop.id, [event_id], DeliveryState.ACKED, after_discard=True)
        assert recorded.delivery_ids == {event_id: before["delivery_id"]}

    assert (await shop.orbit.list_acknowledged(shop.id, checkpoint)).event_ids == [event_id]
    (delivery,) = (await shop.orbit.list_deliveries(shop.id, event_ids=[event_id])).deliveries
    assert (delivery.state, delivery.stored_after_discard) == (DeliveryState.ACKED, True)


async def test_a_checkpoint_sees_an_acknowledgement_after_a_discard(shop, result, platform_dsn):
    event_id, taken, stored = await result(), asyncio.Event(), asyncio.Event()

    async def slow(_):
        taken.set()
        await stored.wait()

    consumer = EventConsumer(shop.orbit, shop.id, slow, concurrency=1, prefetch=0)
    consuming = asyncio.create_task(consumer.run())
    await asyncio.wait_for(taken.wait(), 30)
    await change(platform_dsn, event_id, "state = 'DISCARDED'")
    checkpoint = await checkpoint_behind_all(shop, result, platform_dsn)
    stored.set()
    await consumer.until(lambda counts: counts.acknowledged == 1)
    await consumer.stop(1)
    await consuming

    assert (await shop.orbit.list_acknowledged(shop.id, checkpoint)).event_ids == [event_id]


async def test_an_owed_event_is_held_for_its_replay_and_then_sent(client, result, platform_dsn):
    earlier, shop = await result(), Subscriber(client)
    await shop.subscribe()
    await client.record_events(shop.id, [earlier], DeliveryState.PENDING)
    later, delivered = await result(), []

    async def take(delivery):
        delivered.append((delivery.event.event_id, delivery.attempt))

    listed = {source: (await client.list_replay(shop.id, source=source)).entries for source in ReplaySource}
    assert [source for source, entries in listed.items() if earlier in [entry.event_id for entry in entries]] == [
        ReplaySource.EARLIER
    ]
    consumer = EventConsumer(client, shop.id, take)
    consuming = asyncio.create_task(consumer.run())
    await consumer.until(lambda counts: counts.acknowledged == 1)
    await change(platform_dsn, earlier, "lease_until = UTC_TIMESTAMP()")
    await eventually(
        lambda: deliveries(platform_dsn, shop.id), lambda rows: {row["state"] for row in rows} == {"ACKED"}
    )
    await consumer.stop(1)
    await consuming
    assert delivered == [(later, 1), (earlier, 1)]


async def test_giving_up_an_acknowledged_event_needs_the_permission(
    shop, result, node, credentials, platform_dsn, tmp_path
):
    event_id = await result()
    consumer = await narrow(platform_dsn, credentials, CONSUME)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=consumer, dsn=platform_dsn)
    async with OrbitClient.from_environment(variables) as consuming:
        await consuming.record_events(shop.id, [event_id], DeliveryState.ACKED)
        with pytest.raises(HTTPError, match="PERMISSION_DENIED"):
            await consuming.record_events(shop.id, [event_id], DeliveryState.DISCARDED)

    await shop.orbit.record_events(shop.id, [event_id], DeliveryState.DISCARDED)

    (row,) = await deliveries(platform_dsn, shop.id)
    audit = await admin.sql(platform_dsn, "SELECT action FROM audit WHERE object_id = %s", row["delivery_id"])
    assert (row["state"], audit) == ("DISCARDED", [("deliveries.discard",)])


async def test_an_untried_delivery_is_not_given_up(shop, result, platform_dsn):
    await shop.orbit.record_events(shop.id, [await result()], DeliveryState.DISCARDED)
    assert [row["state"] for row in await deliveries(platform_dsn, shop.id)] == ["PENDING"]

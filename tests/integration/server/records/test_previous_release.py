"""A node of 0.13.0 and one of today work on the same tables, and each sees what the other has done."""
# ruff: noqa: F811 - the imported fixtures are arguments

import asyncio
from itertools import cycle

import pytest
from msgspec import UNSET

from orbit.sdk import DeliveryState, EventConsumer, OrbitClient, RetryLater
from orbit.server.records.migrate import migrate
from tests.compat.releases import NEWEST, extract
from tests.integration.server.services.events.test_closing import client  # noqa: F401
from tests.integration.server.services.events.test_gaps import Subscriber, result, shop  # noqa: F401
from tests.support.database import admin
from tests.support.platform.layout import separate_only
from tests.support.platform.nodes import NodeProcess
from tests.support.processes.waiting import eventually

pytestmark = [separate_only, pytest.mark.oceanbase]

FACTS = ("missed", "held", "discarded", "stored_after_discard")


@pytest.fixture(scope="module")
async def old_node(platform_dsn, tmp_path_factory):
    root = extract(NEWEST, tmp_path_factory.mktemp("release")).root
    program = f"import sys; sys.path.insert(0, {str(root)!r}); from orbit import launch; launch.orbit()"
    async with NodeProcess(platform_dsn, program=("-c", program)) as process:
        yield process


@pytest.fixture
async def old(old_node, client):
    async with OrbitClient(old_node.base_url, client.credentials) as made:
        assert (await made.get_permissions()).version is None
        yield made


@pytest.fixture(params=["new", "old", "new old", "old new", "new old old", "old new new"])
def turn(request, shop, client, old):
    """Returns the subscriber, which uses the next node at each call."""
    nodes = cycle({"new": client, "old": old}[name] for name in request.param.split())

    def turn():
        shop.orbit = next(nodes)
        return shop

    turn.is_new = request.param == "new"
    return turn


async def columns_of(dsn, turn, query, *values):
    """Return rows after the migration has filled them in. Today's node must have left it nothing to do."""
    before = await admin.sql(dsn, query, *values)
    await admin.sql(dsn, "UPDATE alembic_version SET version_num = '0048'")
    await asyncio.to_thread(migrate, dsn)
    after = await admin.sql(dsn, query, *values)
    assert before == after or not turn.is_new
    return after


async def facts_of(orbit, subscription_id):
    listed = (await orbit.list_deliveries(subscription_id)).deliveries
    return {delivery.event_id: [name for name in FACTS if getattr(delivery, name)] for delivery in listed}


async def test_both_see_the_same_gaps(turn, shop, client, old, result, platform_dsn):
    async def seen():
        answers = []
        for shop.orbit in (client, old):
            closed = (await shop.orbit.get_subscription(shop.id)).closed
            answers.append((closed, await shop.gap(), await shop.missed()))
        assert answers[0] == answers[1]
        return answers[0]

    first = shop.id
    await turn().close()
    given_up = await result()
    assert await seen() == (True, UNSET, [])
    await turn().subscribe()
    closed, gap, missed = await seen()
    assert (closed, missed) == (False, [given_up])
    await turn().orbit.end_gap(shop.id, gap.number)
    assert await seen() == (False, UNSET, [])

    unfinished = await result()
    await turn().close()
    meanwhile = await result()
    assert await turn().subscribe() == first
    assert (await seen())[2] == [unfinished, meanwhile]

    await turn().close()
    await turn().subscribe(UNSET)
    await turn().bind()
    await turn().bind()
    assert (await seen())[2] == [given_up, unfinished, meanwhile]

    query = (
        "SELECT closed_at IS NOT NULL, closed_key, kind, closed_id, ended_at IS NOT NULL FROM subscriptions"
        " JOIN subscription_gaps USING (subscription_id) WHERE subscription_id IN (%s, %s)"
        " AND kind <> 'EARLIER' ORDER BY number"
    )
    assert await columns_of(platform_dsn, turn, query, first, shop.id) == [
        (True, "shop", "CLOSED", None, True),
        (True, "shop", "CLOSED", None, False),
        (False, None, "REPLACED", first, False),
    ]
    assert (await seen())[2] == [given_up, unfinished, meanwhile]


async def test_the_key_of_an_old_closing_reopens_it(client, old):
    unbound = Subscriber(client)
    first = await unbound.subscribe(key="unbound")
    await old.close_subscription(first)
    assert await unbound.subscribe(key="unbound") == first


async def test_a_gap_begins_at_the_last_closing(shop, old, platform_dsn):
    there = Subscriber(old)
    await shop.close()
    await there.subscribe()
    await old.end_gap(shop.id, (await there.gap()).number)
    for change in ("subscriptions SET closed_at = %s WHERE subscription_id", "audit SET at = %s WHERE object_id"):
        await admin.sql(platform_dsn, f"UPDATE {change} = %s", "2020-01-01", shop.id)

    await there.close()
    await shop.subscribe()

    assert (await shop.gap()).since > "2021"


async def test_both_see_the_same_deliveries(turn, shop, client, old, result, platform_dsn):
    async def record(event_id, state, **options):
        await turn().orbit.record_events(shop.id, [event_id], state, **options)

    missed, discarded, held, stored, sent = [await result() for _ in range(5)]
    await turn().close()
    await turn().subscribe()
    await record(discarded, DeliveryState.DISCARDED)
    await record(stored, DeliveryState.DISCARDED)
    await record(stored, DeliveryState.ACKED, cause="discarded")
    await record(held, DeliveryState.PENDING)
    await record(sent, DeliveryState.PENDING)
    lease = "attempts = attempts + 1, epoch = epoch + 1, consumer_id = event_id, spent = 0"
    await admin.sql(platform_dsn, f"UPDATE deliveries SET {lease} WHERE event_id = %s", sent)

    facts = {missed: ["missed"], discarded: ["discarded"], held: ["held"], stored: ["stored_after_discard"], sent: []}
    assert await facts_of(client, shop.id) == facts
    assert [event_id for event_id, names in (await facts_of(old, shop.id)).items() if names] == [missed]
    assert await shop.missed(client) == await shop.missed(old) == [held, missed]
    query = (
        "SELECT event_id, missed_at IS NOT NULL, held_epoch <=> epoch, discarded_at IS NOT NULL, discard_reported"
        " FROM deliveries WHERE subscription_id = %s ORDER BY delivery_no"
    )
    rows = await columns_of(platform_dsn, turn, query, shop.id)
    assert {row[0]: [name for name, is_set in zip(FACTS, row[1:], strict=True) if is_set] for row in rows} == facts
    assert await facts_of(client, shop.id) == facts


@pytest.mark.parametrize("report", [{"discarded": True}, {"cause": "discarded"}], ids=["flag", "cause"])
async def test_a_reported_discard_has_both_forms(shop, client, old, result, report):
    async def refuse(_):
        raise RetryLater(3600, **report)

    event_id = await result()
    consumer = EventConsumer(client, shop.id, refuse)
    consuming = asyncio.create_task(consumer.run())
    (group,) = (await eventually(lambda: client.list_failures(shop.id), lambda found: found.causes)).causes
    await consumer.stop(1)
    await consuming

    assert (group.discarded, await facts_of(client, shop.id)) == (True, {event_id: ["discarded"]})
    assert [group.cause for group in (await old.list_failures(shop.id)).causes] == ["discarded"]
    await old.retry_failed(shop.id)
    assert await facts_of(client, shop.id) == {event_id: []}

    await client.record_events(shop.id, [event_id], DeliveryState.ACKED, after_discard=True)
    assert [delivery.cause for delivery in (await old.list_deliveries(shop.id)).deliveries] == ["discarded"]

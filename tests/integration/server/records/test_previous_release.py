"""A node of 0.14.0 and one of today work on the same tables, and each sees what the other has done."""
# ruff: noqa: F811 - the imported fixtures are arguments

import asyncio
from itertools import cycle

import pytest
from msgspec import UNSET

from orbit.protocol.version import VERSION
from orbit.sdk import DeliveryState, EventConsumer, OrbitClient, RetryLater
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
        assert (await made.get_permissions()).version != VERSION
        yield made


@pytest.fixture(params=["new old", "old new"])
def turn(request, shop, client, old):
    """Returns the subscriber, which uses the next node at each call."""
    nodes = cycle({"new": client, "old": old}[name] for name in request.param.split())

    def turn():
        shop.orbit = next(nodes)
        return shop

    return turn


async def facts_of(orbit, subscription_id):
    listed = (await orbit.list_deliveries(subscription_id)).deliveries
    return {delivery.event_id: [name for name in FACTS if getattr(delivery, name)] for delivery in listed}


@pytest.mark.long
async def test_both_see_the_same_gaps(turn, shop, client, old, result):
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


async def test_both_see_the_same_deliveries(turn, shop, client, old, result, platform_dsn):
    async def record(event_id, state, **options):
        await turn().orbit.record_events(shop.id, [event_id], state, **options)

    missed, discarded, held, stored, sent = [await result() for _ in range(5)]
    await turn().close()
    await turn().subscribe()
    await record(discarded, DeliveryState.DISCARDED)
    await record(stored, DeliveryState.DISCARDED)
    await record(stored, DeliveryState.ACKED, after_discard=True)
    await record(held, DeliveryState.PENDING)
    await record(sent, DeliveryState.PENDING)
    lease = "attempts = attempts + 1, epoch = epoch + 1, consumer_id = event_id, spent = 0"
    await admin.sql(platform_dsn, f"UPDATE deliveries SET {lease} WHERE event_id = %s", sent)

    facts = {missed: ["missed"], discarded: ["discarded"], held: ["held"], stored: ["stored_after_discard"], sent: []}
    assert await facts_of(client, shop.id) == await facts_of(old, shop.id) == facts
    assert await shop.missed(client) == await shop.missed(old) == [held, missed]


@pytest.mark.parametrize(
    ("report", "facts"), [({"discarded": True}, ["discarded"]), ({"cause": "discarded"}, [])], ids=["flag", "cause"]
)
async def test_only_the_flag_reports_a_discard_and_both_see_it(shop, client, old, result, report, facts):
    async def refuse(_):
        raise RetryLater(3600, **report)

    event_id = await result()
    consumer = EventConsumer(client, shop.id, refuse)
    consuming = asyncio.create_task(consumer.run())
    (group,) = (await eventually(lambda: client.list_failures(shop.id), lambda found: found.causes)).causes
    await consumer.stop(1)
    await consuming

    assert (bool(group.discarded), await facts_of(client, shop.id)) == (bool(facts), {event_id: facts})
    assert await facts_of(old, shop.id) == {event_id: ["discarded"]}
    await old.retry_failed(shop.id)
    assert await facts_of(client, shop.id) == {event_id: []}

"""A receiver keeps one subscription for life, and Orbit knows what it has missed while that was closed."""

import asyncio

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from orbit.protocol.http.tasks import ReceiverIdentity
from orbit.sdk import (
    BindSubscription,
    CreateSubscription,
    DeliveryState,
    EventType,
    HTTPError,
    OrbitClient,
    ReplaySource,
)
from orbit.server.records import gaps, recording
from orbit.server.records import replay as sql
from orbit.server.records.deliveries import MISSED_AMONG
from orbit.server.services.events import closing, replay
from tests.integration.receiver.core.commands.test_permissions import CONSUME, narrow
from tests.integration.server.services.events.test_closing import client, no_discarding  # noqa: F401 - fixtures
from tests.support.database import admin
from tests.support.platform.nodes import Api, fresh_credentials
from tests.support.platform.rows import waiting_for_lock
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import cancelled_task, deliveries, receiver_variables

HERE, ELSEWHERE = "1" * 32, "2" * 32
SHOP = ReceiverIdentity(name="shop", location=HERE, database_id=HERE)


class Subscriber:
    def __init__(self, orbit):
        self.orbit, self.id = orbit, None
        self.request = CreateSubscription(queue_id=orbit.credentials.queue_id, event_types=[EventType.CANCELLED])

    async def subscribe(self, receiver=SHOP, key="shop"):
        self.id = (await self.orbit.create_subscription(key, replace(self.request, receiver=receiver))).subscription_id
        return self.id

    async def bind(self, name="shop"):
        binding = BindSubscription(name=name, database_id=HERE, location=HERE, handler=True)
        return await self.orbit.rebind_subscription(self.id, binding)

    async def close(self):
        await self.orbit.close_subscription(self.id)

    async def gap(self):
        return (await self.orbit.list_replay(self.id)).gap

    async def missed(self, orbit=None):
        """The events of the gap, in the order of the list."""
        event_ids, after = [], None
        while after is not UNSET:
            page = await (orbit or self.orbit).list_replay(self.id, source=ReplaySource.GAP, after=after)
            event_ids += [entry.event_id for entry in page.entries]
            after = page.next
        return event_ids


@pytest.fixture
async def shop(client):  # noqa: F811
    subscriber = Subscriber(client)
    await subscriber.subscribe()
    await subscriber.bind()
    return subscriber


@pytest.fixture
def result(api, platform_dsn):
    async def cause(of=api):
        query = "SELECT event_id FROM events WHERE task_id = %s AND event_type = 'task.cancelled'"
        ((event_id,),) = await admin.sql(platform_dsn, query, await cancelled_task(of))
        return event_id

    return cause


@pytest.mark.oceanbase
@pytest.mark.usefixtures("no_discarding")
async def test_only_later_results_arrive_after_reopening(shop, result, platform_dsn, monkeypatch):
    monkeypatch.setattr(closing, "BATCH", 2)
    monkeypatch.setattr(replay, "PAGE", 2)
    first = shop.id
    given_up = [await result() for _ in range(3)]
    await shop.close()
    meanwhile = [await result() for _ in range(3)]

    assert await shop.subscribe() == first == await shop.subscribe(UNSET)

    later = await result()
    assert [row["event_id"] for row in await deliveries(platform_dsn, first) if row["state"] == "PENDING"] == [later]
    assert await shop.missed() == given_up + meanwhile


async def test_the_gap_has_other_applications_but_nothing_earlier(
    client,  # noqa: F811
    result,
    node,
    credentials,
    platform_dsn,
    tmp_path,
):
    names = {name: credentials[name] for name in ("namespace", "environment", "queue")}
    consumer = await narrow(platform_dsn, credentials, CONSUME)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=consumer, dsn=platform_dsn)
    async with (
        Api(node.base_url, await fresh_credentials(platform_dsn, application="other", **names)) as other,
        OrbitClient.from_environment(variables) as consuming,
    ):
        earlier, shop = await result(other), Subscriber(client)
        await shop.subscribe()
        await shop.close()  # before its first start, so it has no binding
        theirs = await result(other)
        await shop.subscribe()

        assert await shop.missed(consuming) == [theirs]
        texts = (await consuming.read_events(shop.id, [earlier, theirs])).texts
        assert [text is not None for text in texts] == [False, True]
        recorded = await consuming.record_events(shop.id, [earlier, theirs], DeliveryState.PENDING)
        assert list(recorded.delivery_ids) == [theirs]


async def test_the_gap_has_the_results_of_two_applications_in_one_order(
    shop, result, api, node, credentials, platform_dsn, monkeypatch
):
    monkeypatch.setattr(replay, "PAGE", 2)
    names = {name: credentials[name] for name in ("namespace", "environment", "queue")}
    await shop.close()
    async with Api(node.base_url, await fresh_credentials(platform_dsn, application="other", **names)) as other:
        in_order = [await result(of) for of in (api, other, other, api, other, api, api)]
    await shop.subscribe()

    assert await shop.missed() == in_order


async def test_earlier_results_and_a_gap_are_given_up_apart(client, result, platform_dsn, monkeypatch):  # noqa: F811
    monkeypatch.setattr("orbit.server.services.events.gaps.DISCARD_PAGE", 1)
    earlier, shop = await result(), Subscriber(client)
    await shop.subscribe()
    await shop.close()
    missed = [await result(), await result()]
    await shop.subscribe()
    await client.record_events(shop.id, [earlier, *missed], DeliveryState.PENDING)

    await client.end_gap(shop.id, (await shop.gap()).number, fetched=False)

    page = await client.list_replay(shop.id, source=ReplaySource.EARLIER)
    assert [entry.event_id for entry in page.entries] == [earlier]
    assert {row["event_id"] for row in await deliveries(platform_dsn, shop.id) if row["state"] == "DISCARDED"} == {
        *missed
    }
    await client.end_gap(shop.id, page.earlier.number, fetched=False)
    assert {row["state"] for row in await deliveries(platform_dsn, shop.id)} == {"DISCARDED"}
    assert (await client.list_replay(shop.id)).earlier is UNSET


async def test_a_persons_discard_is_not_in_the_gap(shop, result, platform_dsn):
    before, after, wanted = await result(), await result(), await result()
    delivery_of = {row["event_id"]: row["delivery_id"] for row in await deliveries(platform_dsn, shop.id)}
    await admin.sql(platform_dsn, "UPDATE deliveries SET state = 'EXPIRED' WHERE event_id = %s", before)
    await shop.orbit.discard_delivery(delivery_of[before])
    await shop.close()
    await shop.subscribe()
    await shop.orbit.discard_delivery(delivery_of[after])

    assert await shop.missed() == [wanted]
    listed = (await shop.orbit.list_deliveries(shop.id, state=DeliveryState.DISCARDED)).deliveries
    assert [delivery.event_id for delivery in listed if delivery.missed] == [wanted]


async def test_an_ended_gap_does_not_come_back_with_the_next(shop, result):
    await result()
    await shop.close()
    await result()
    await shop.subscribe()
    dismissed = await shop.gap()
    await shop.orbit.end_gap(shop.id, dismissed.number)
    assert (await shop.gap(), await shop.missed()) == (UNSET, [])

    await shop.close()
    missed = await result()
    await shop.subscribe()
    await shop.orbit.end_gap(shop.id, dismissed.number)

    assert await shop.missed() == [missed]


async def test_each_gap_keeps_how_it_ended(shop, platform_dsn):
    for closings, fetched in ((2, True), (1, False), (1, None)):
        for _ in range(closings):
            await shop.close()
            await shop.subscribe()
        await shop.orbit.end_gap(shop.id, (await shop.gap()).number, fetched=fetched)

    query = "SELECT ending FROM subscription_gaps WHERE subscription_id = %s AND ended_at IS NOT NULL ORDER BY number"
    assert await admin.sql(platform_dsn, query, shop.id) == [("FETCHED",), ("FETCHED",), ("GIVEN_UP",), (None,)]


@pytest.mark.parametrize(
    ("receiver", "is_reopened"),
    [
        (replace(SHOP, location=ELSEWHERE), True),
        (replace(SHOP, database_id=UNSET), True),
        (replace(SHOP, database_id=ELSEWHERE), False),
        (replace(SHOP, database_id=UNSET, location=ELSEWHERE), False),
        (replace(SHOP, name="audit"), False),
        (UNSET, False),
    ],
    ids=["moved", "early backup", "other database", "new database", "other name", "no receiver"],
)
async def test_only_its_own_receiver_reopens_it(shop, receiver, is_reopened):
    closed = shop.id
    await shop.close()
    assert (await shop.subscribe(receiver) == closed) is is_reopened


async def test_a_new_subscription_continues_the_closed_one(shop, result):
    stored = await result()
    await shop.orbit.record_events(shop.id, [stored], DeliveryState.ACKED)
    await shop.bind("renamed")
    await shop.close()
    missed = await result()
    await shop.subscribe(UNSET)

    assert (await shop.bind("renamed")).earlier_names == ["shop"]
    assert await shop.missed() == [stored, missed]
    await shop.orbit.end_gap(shop.id, (await shop.gap()).number)
    await shop.bind("renamed")
    assert await shop.gap() is UNSET


async def test_a_result_that_waits_for_the_reopening_is_delivered(shop, api, mysql, platform_dsn):
    task_id = (await api.submit()).json()["task"]["task_id"]
    await shop.close()
    async with admin.session(platform_dsn) as session:
        await session.sql("BEGIN")
        await session.sql("SELECT 1 FROM queues WHERE queue_id = %s FOR SHARE", api.queue_id)
        reopening = asyncio.create_task(shop.subscribe())
        await waiting_for_lock(mysql, platform_dsn, "queues")
        cancelling = asyncio.create_task(api.cancel(task_id))  # it queues up behind the reopening
        waiting = "SELECT DISTINCT requesting_thread_id FROM performance_schema.data_lock_waits JOIN"
        waiting += (
            " performance_schema.data_locks ON engine_lock_id = requesting_engine_lock_id WHERE object_schema = %s"
        )
        await eventually(lambda: admin.sql(mysql.admin, waiting, platform_dsn.database), lambda rows: len(rows) == 2)
        await session.sql("COMMIT")
    await asyncio.gather(reopening, cancelling)
    assert [row["task_id"] for row in await deliveries(platform_dsn, shop.id)] == [task_id]


async def test_nothing_is_owed_to_a_closed_subscription(shop, result):
    await shop.close()
    with pytest.raises(HTTPError, match="STATE_CONFLICT"):
        await shop.orbit.record_events(shop.id, [await result()], DeliveryState.PENDING)


@pytest.mark.long
@pytest.mark.parametrize(
    "statement",
    [sql.HELD, sql.MISSED, sql.OF_TASKS, sql.VISIBLE_TASKS, recording.OF_EVENTS, gaps.READ, MISSED_AMONG],
    ids=["held", "missed", "of tasks", "visible", "of events", "gaps", "missed among"],
)
async def test_no_statement_scans_a_table(shop, result, api, platform_dsn, statement):
    event_ids = [await result() for _ in range(30)]
    await shop.close()
    await shop.subscribe()
    given = {"subscription_id": shop.id, "queue_id": api.queue_id, "application_id": HERE, "gap_since": "2020-01-01"}
    given |= {"event_types": ["task.cancelled"], "event_ids": event_ids[:2], "task_ids": [HERE, ELSEWHERE]}
    given |= {"number": 0, "page": 10, "most": 10, "delivery_nos": [1, 2]}
    text = statement.sql({name: given[name] for name in statement.names}).decode()

    plan = await admin.named_rows(platform_dsn, f"EXPLAIN FORMAT=TRADITIONAL {text}")

    of_tables = [row for row in plan if row["table"] and not row["table"].startswith("<")]
    assert of_tables
    assert [row for row in of_tables if row["type"] in {"ALL", "index"}] == []

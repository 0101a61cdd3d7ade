"""A closed subscription gets nothing, keeps nothing and takes no place."""

import asyncio
import copy

import pytest
from msgspec import UNSET

from orbit.mysql.statement import Statement
from orbit.protocol.http.removal import RemoveTasks
from orbit.sdk import EventConsumer, OrbitClient, SubscriptionClosed
from orbit.server.records import closing as sql
from orbit.server.services.events import closing
from tests.support.database import admin
from tests.support.platform.nodes import Api, NodeProcess, patient_node
from tests.support.platform.rows import rows
from tests.support.processes.forked import python
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.process import cancelled_task, receiver_variables, subscribe

BINDING = {"name": "shop", "database_id": "0" * 32, "location": "0" * 32, "handler": False}


@pytest.fixture
async def client(tmp_path, node, credentials, platform_dsn):
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=platform_dsn)
    async with OrbitClient.from_environment(variables) as made:
        yield made


@pytest.fixture
def no_discarding(monkeypatch):
    """The background work never gets its turn, as after a crash."""

    async def nothing(_):
        pass

    monkeypatch.setattr("orbit.server.run.sweep.discard_leftovers", nothing)


async def states(dsn, subscription_id):
    query = "SELECT state, COUNT(*) FROM deliveries WHERE subscription_id = %s GROUP BY state"
    return dict(await admin.sql(dsn, query, subscription_id))


async def add_deliveries(dsn, subscription_id, thousands):
    numbers = f"JSON_TABLE('{list(range(1000))}', '$[*]' COLUMNS (n INT PATH '$')) AS numbers"
    for _ in range(thousands):
        await admin.sql(
            dsn,
            "INSERT INTO deliveries (delivery_id, subscription_id, event_id, state, attempts, attempt_budget, epoch,"
            " created_at, updated_at) SELECT REPLACE(UUID(), '-', ''), %s, REPLACE(UUID(), '-', ''), 'PENDING', 0, 10,"
            f" 0, UTC_TIMESTAMP(), UTC_TIMESTAMP() FROM {numbers}",
            subscription_id,
        )


@pytest.mark.oceanbase
async def test_it_gives_up_what_is_unfinished_and_gets_nothing_more(api, client, node, platform_dsn, monkeypatch):
    monkeypatch.setattr(closing, "BATCH", 2)
    closed, other = await subscribe(api), await subscribe(api)
    for _ in range(5):
        await cancelled_task(api)
    for state in ("ACKED", "EXPIRED", "LEASED"):
        change = f"UPDATE deliveries SET state = '{state}', lease_until = '2999-01-01'"
        await admin.sql(platform_dsn, f"{change} WHERE subscription_id = %s AND state = 'PENDING' LIMIT 1", closed)

    tried = await client.close_subscription(closed, dry_run=True)
    assert (tried.given_up, tried.subscription.closed, tried.subscription.enabled) == (4, False, True)
    done, again = await client.close_subscription(closed), await client.close_subscription(closed)
    await cancelled_task(api)

    assert (done.given_up, done.capped, done.subscription.closed, done.subscription.enabled) == (4, False, True, False)
    assert (again.given_up, again.subscription) == (0, done.subscription)
    await eventually(lambda: states(platform_dsn, closed), lambda found: found == {"ACKED": 1, "DISCARDED": 4})
    assert await states(platform_dsn, other) == {"PENDING": 6}
    assert await rows(node, "SELECT action FROM audit WHERE object_id = :id", id=closed) == [("subscription.close",)]

    monkeypatch.setattr(closing, "COUNTED_MAX", 5)
    counted = await client.close_subscription(other, dry_run=True)
    assert (counted.given_up, counted.capped) == (5, True)


async def test_it_cannot_be_changed_any_more(api, client):
    subscription_id = await subscribe(api)
    closed = (await client.close_subscription(subscription_id)).subscription
    path = f"/v1/subscriptions/{subscription_id}"

    answers = [
        await api.http.post(f"{path}/resume"),
        await api.http.put(f"{path}/window", json={"window": 5}),
        await api.http.post(f"{path}/bind", json=BINDING),
        await api.http.post(f"{path}/rebind", json=BINDING),
    ]

    assert {(answer.status_code, answer.json()["code"]) for answer in answers} == {(409, "STATE_CONFLICT")}
    assert (await client.list_subscriptions()).subscriptions == [closed]


async def test_its_place_and_its_key_are_free_again(platform_dsn, credentials):
    async with (
        patient_node(platform_dsn, subscriptions_per_namespace=1) as small,
        Api(small.base_url, credentials) as api,
    ):
        first = await subscribe(api, key="audit")
        refused = await api.subscribe()
        assert (refused.status_code, "orbit sub close" in refused.json()["message"]) == (429, True)

        assert (await api.http.post(f"/v1/subscriptions/{first}/close", json={})).status_code == 200
        second = await subscribe(api, key="audit")
        assert (await api.http.post(f"/v1/subscriptions/{first}/close", json={})).status_code == 200

        assert second != first
        assert (await api.subscribe("audit")).json()["subscription_id"] == second
        assert (await api.subscribe()).status_code == 429


@pytest.mark.usefixtures("no_discarding")
async def test_retention_names_a_paused_one_and_does_not_wait_for_a_closed_one(api, client, platform_dsn):
    async def remove(before=None):
        before = before or (await client.get_removal(api.queue_id)).now
        request, removed = RemoveTasks(finished_before=before, failed_before=before), 0
        while True:
            answer = await client.remove_tasks(api.queue_id, request)
            removed += answer.removed
            if answer.next is UNSET:
                return removed, answer.held_by
            request = RemoveTasks(finished_before=before, failed_before=before, after=answer.next)

    subscription_id = await subscribe(api)
    await cancelled_task(api)
    assert await remove() == (0, UNSET)
    await client.pause_subscription(subscription_id)
    assert await remove("2020-01-01T00:00:00Z") == (0, UNSET)
    assert await remove() == (0, [subscription_id])

    await client.close_subscription(subscription_id)

    assert await states(platform_dsn, subscription_id) == {"PENDING": 1}
    assert (await client.get_removal(api.queue_id)).open_since is UNSET
    assert await remove() == (1, UNSET)
    assert await states(platform_dsn, subscription_id) == {}


async def test_the_administrators_prune_names_a_paused_one(api, client, platform_dsn):
    async def prune():
        process = await python("cmd/orbit-admin", "prune", env={"ORBIT_MYSQL_DSN": platform_dsn.render()})
        return [text.decode().strip() for text in await asyncio.wait_for(process.communicate(), 30)]

    subscription_id, long_ago = await subscribe(api), "'2020-01-01'"
    await cancelled_task(api)
    await client.pause_subscription(subscription_id)
    for change, value in (
        ("queues SET retention_days = 1 WHERE queue_id", api.queue_id),
        (f"tasks SET updated_at = {long_ago} WHERE queue_id", api.queue_id),
        (f"deliveries SET created_at = {long_ago} WHERE subscription_id", subscription_id),
    ):
        await admin.sql(platform_dsn, f"UPDATE {change} = %s", value)

    out, said = await prune()
    assert (out, f"orbit sub close {subscription_id}" in said) == ("removed=0", True)
    await client.close_subscription(subscription_id)
    assert await prune() == ["removed=1", ""]


async def test_its_consumers_end(api, client):
    async def handle(_):
        pass

    subscription_id = await subscribe(api)
    consumer = EventConsumer(client, subscription_id, handle)
    async with asyncio.timeout(20):
        running = asyncio.create_task(consumer.run())
        await until(lambda: consumer.connected)
        await client.close_subscription(subscription_id)
        with pytest.raises(SubscriptionClosed, match=subscription_id) as ended:
            await running
        with pytest.raises(SubscriptionClosed):
            await EventConsumer(client, subscription_id, handle).run()
    assert str(copy.copy(ended.value)) == str(ended.value)
    assert consumer.counts.reconnects == 0


@pytest.mark.usefixtures("no_discarding")
async def test_finding_the_next_batch_reads_no_more_than_that(api, client, node, platform_dsn):
    async def reads(statement, **given):
        async def count(tx):
            status = await tx.fetch(Statement("SHOW SESSION STATUS LIKE 'Handler_read%%'"))
            return sum(int(value) for _, value in status)

        async def work(tx):
            before = await count(tx)
            assert await tx.fetch(statement, given)
            return await count(tx) - before

        return await node.platform.write(work)

    other, closed = await subscribe(api), await subscribe(api)
    await add_deliveries(platform_dsn, other, 1)
    await add_deliveries(platform_dsn, closed, 2)
    await admin.sql(platform_dsn, "UPDATE deliveries SET state = 'ACKED' WHERE subscription_id = %s LIMIT 1000", closed)
    await client.close_subscription(closed)

    assert await reads(sql.NEXT_TO_EMPTY, after="") < 200
    assert await reads(sql.LOCK_UNFINISHED, subscription_id=closed, batch=10) < 100
    assert await reads(sql.COUNT, subscription_id=closed, most=10) < 100


@pytest.mark.long
@pytest.mark.usefixtures("no_discarding")
async def test_another_node_finishes_the_discarding_after_a_crash(api, node, credentials, platform_dsn):
    subscription_id = await subscribe(api)
    await add_deliveries(platform_dsn, subscription_id, 30)
    async with NodeProcess(platform_dsn) as doomed, Api(doomed.base_url, credentials) as there:
        assert (await there.http.post(f"/v1/subscriptions/{subscription_id}/close", json={})).json()[
            "given_up"
        ] == 30_000
        await eventually(lambda: states(platform_dsn, subscription_id), lambda found: "DISCARDED" in found)
        await doomed.kill()
    assert "PENDING" in await states(platform_dsn, subscription_id), "the crash came too late"

    async def after_a_pass():
        await closing.discard_leftovers(node.platform)  # skips what the dead node's session still has locked
        return await states(platform_dsn, subscription_id)

    await eventually(after_a_pass, lambda found: found == {"DISCARDED": 30_000})

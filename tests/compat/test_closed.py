"""A closed subscription after an upgrade, and beside a node that knows nothing of closing."""

import asyncio
import json

import pytest
from msgspec import Raw
from msgspec.structs import replace

from orbit.sdk import (
    CreateSubscription,
    EventConsumer,
    EventType,
    OrbitClient,
    ReceiverIdentity,
    SubmitTask,
    SubscriptionClosed,
    new_operation_key,
)
from tests.compat.databases import new_database, query
from tests.compat.releases import FIRST_WITH_CLOSING, PROGRAMS, TODAY, for_programs, since
from tests.compat.test_delays import install
from tests.support.processes.waiting import eventually

LAST_WITHOUT_CLOSING = "acdf19e7"


async def cancel_a_task(client):
    task = SubmitTask(
        queue_id=client.credentials.queue_id,
        handler="none",
        handler_version="1",
        payload_version="1",
        payload=Raw(b"{}"),
    )
    await client.cancel_task((await client.submit_task(new_operation_key(), task)).task.task_id)


@pytest.mark.parametrize("name", for_programs(since(FIRST_WITH_CLOSING)))
def test_the_key_of_what_a_release_has_closed_creates_a_new_subscription(name, mysql, tmp_path, tree_of):
    release = tree_of(name)
    environ = install(release, new_database(mysql), tmp_path)
    with release.node(environ) as running:
        closed = release.run(running, PROGRAMS / "closing.py").strip()

    TODAY.run(environ, "orbit-admin", "migrate")
    with TODAY.node(environ) as running:
        new = TODAY.run(running, PROGRAMS / "closing.py").strip()
        assert json.loads(TODAY.run(running, "orbit", "sub", "show", closed, "--json"))["closed"]
    assert new != closed


@pytest.mark.long
def test_an_older_node_takes_it_for_paused_and_cannot_reopen_it(mysql, tmp_path, tree_of):
    release, platform = tree_of(LAST_WITHOUT_CLOSING), new_database(mysql)
    environ = install(release, platform, tmp_path)

    async def states(subscription_id):
        statement = f"SELECT state, attempts FROM deliveries WHERE subscription_id = '{subscription_id}'"
        return list(await asyncio.to_thread(query, platform, statement))

    async def check(old, new):
        request = CreateSubscription(queue_id=new.credentials.queue_id, event_types=[EventType.CANCELLED])
        closed = (await old.create_subscription("audit", request)).subscription_id
        delivered = asyncio.Queue(10)
        consumer = EventConsumer(old, closed, delivered.put)
        consuming = asyncio.create_task(consumer.run())
        await cancel_a_task(old)
        await consumer.until(lambda counts: counts.acknowledged == 1)

        await new.close_subscription(closed)
        seen = await old.get_subscription(closed)
        assert (seen.enabled, seen.closed) == (False, True)
        await cancel_a_task(old)
        await old.resume_subscription(closed)
        await cancel_a_task(old)
        assert not (await new.get_subscription(closed)).enabled
        with pytest.raises(SubscriptionClosed):
            await EventConsumer(old, closed, delivered.put).run()

        # A new node finds these deliveries by itself. Until then, the old one could have sent them.
        given_up = [("ACKED", 1), ("DISCARDED", 0), ("DISCARDED", 0)]
        await eventually(lambda: states(closed), lambda found: sorted(found) == given_up, within_s=100)
        assert (delivered.qsize(), consumer.connected) == (1, True)
        await consumer.stop(1)
        await consuming
        assert (await old.create_subscription("audit", request)).subscription_id != closed
        return request.queue_id

    async def with_clients(on_old, on_new):
        async with OrbitClient.from_environment(on_old) as old, OrbitClient.from_environment(on_new) as new:
            return await check(old, new)

    with release.node(environ) as on_old, TODAY.node(environ) as on_new:
        queue_id = asyncio.run(with_clients(on_old, on_new))
        assert len(release.run(on_old, "orbit", "sub", "list").splitlines()) == 2

    query(platform, "UPDATE tasks SET updated_at = '2020-01-01'")
    release.run(environ, "orbit-admin", "queue", "retention", queue_id, "--days", "1")
    assert release.run(environ, "orbit-admin", "prune").strip() == "removed=3"


@pytest.mark.long
def test_nodes_of_both_releases_deliver_to_just_the_open_subscriptions(mysql, tmp_path, tree_of):
    release, platform = tree_of(FIRST_WITH_CLOSING), new_database(mysql)
    environ = install(release, platform, tmp_path)
    TODAY.run(environ, "orbit-admin", "migrate")

    async def check(on_old, on_new):
        async with OrbitClient.from_environment(on_old) as old, OrbitClient.from_environment(on_new) as new:
            receiver = ReceiverIdentity(name="shop", location="0" * 32)
            request = CreateSubscription(queue_id=new.credentials.queue_id, event_types=[EventType.CANCELLED])
            await cancel_a_task(new)
            created, closed, reopened = [
                (await old.create_subscription(key, request)).subscription_id for key in ("a", "b", "c")
            ]
            await old.close_subscription(closed)
            await new.close_subscription(reopened)
            await cancel_a_task(new)
            await new.create_subscription("c", replace(request, receiver=receiver))
            await cancel_a_task(old)
            await cancel_a_task(new)
            return [len((await new.list_deliveries(found)).deliveries) for found in (created, closed, reopened)]

    with release.node(environ) as on_old, TODAY.node(environ) as on_new:
        assert asyncio.run(check(on_old, on_new)) == [3, 0, 2]

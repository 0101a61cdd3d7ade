"""A closed subscription after an upgrade, and between nodes of the newest release and of today."""

import asyncio
import re

import pytest
from msgspec import Raw
from msgspec.structs import replace

from orbit.sdk import (
    CreateSubscription,
    EventType,
    OrbitClient,
    ReceiverIdentity,
    SubmitTask,
    new_operation_key,
)
from tests.compat.databases import query
from tests.compat.installation import Installation
from tests.compat.releases import FIRST_WITH_CLOSING, PROGRAMS, TODAY, for_data

each_release = pytest.mark.parametrize("release", for_data(FIRST_WITH_CLOSING), indirect=True)


async def cancel_a_task(client):
    task = SubmitTask(
        queue_id=client.credentials.queue_id,
        handler="none",
        handler_version="1",
        payload_version="1",
        payload=Raw(b"{}"),
    )
    await client.cancel_task((await client.submit_task(new_operation_key(), task)).task.task_id)


@each_release
def test_the_key_of_what_a_release_has_closed_creates_a_new_subscription(release, mysql, tmp_path):
    with Installation(release, mysql, tmp_path) as site:
        closed = site.run(PROGRAMS / "closing.py").strip()
        site.upgrade()
        assert site.run(PROGRAMS / "closing.py").strip() != closed
        assert site.show("orbit", "sub", "show", closed)["closed"]


@each_release
def test_a_gap_that_a_release_has_left_is_reported_and_fetched(release, mysql, tmp_path):
    stored = "SELECT task_id FROM receiver_task_views"
    with Installation(release, mysql, tmp_path) as site:
        subscription = re.search(r"subscription_id=(\w+)", site.run("receiver", "init", "--subscribe"))[1]
        site.run("receiver", "bind")
        site.run("orbit", "sub", "close", subscription, "--yes")
        missed = site.show("orbit", "task", "submit", "nobody", "--payload=1")["task_id"]
        site.run("orbit", "task", "cancel", missed)
        site.run("receiver", "init", "--subscribe")

        site.upgrade()
        site.run("receiver", "migrate")
        site.run("receiver", "replay", "--missing")
        assert query(site.inbox, stored) == ()
        with TODAY.start(site.environ, "receiver", "status", "--json") as status:
            assert "receiver replay --gap" in status.communicate(timeout=90)[0]
        site.run("receiver", "replay", "--gap")
        assert query(site.inbox, stored) == ((missed,),)
        site.run("receiver", "status")


@pytest.mark.long
def test_nodes_of_both_releases_deliver_to_just_the_open_subscriptions(release, mysql, tmp_path):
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

    with Installation(release, mysql, tmp_path) as site:
        TODAY.run(site.environ, "orbit-admin", "migrate")
        with TODAY.node(site.environ) as on_new:
            assert asyncio.run(check(site.environ, on_new)) == [3, 0, 2]

"""The dashboard's lists and figures in Orbit: the right tasks on either way, and without reading the others."""

import random

import pytest
from msgspec import UNSET

from orbit.mysql.pool import LanePool
from orbit.protocol.http.search import SearchTasks
from orbit.sdk import HTTPError, OrbitClient, TaskState
from orbit.sdk.dashboard import get_task_figures, search_tasks
from orbit.server.records.search import LOOKED_AT
from orbit.server.records.tables import tasks
from orbit.server.services.sums import add_up
from tests.integration.server.services.tasks.test_causes import credentials_of
from tests.support.database import admin
from tests.support.receiver.fixtures.process import subscribe

pytestmark = [pytest.mark.older_mysql, pytest.mark.oceanbase]

COPIED = (
    "namespace_id, application_id, queue_id, handler_version, payload_version, payload, recovery_safety,"
    " task_timeout_ms, retry_max_attempts, retry_initial_delay_ms, retry_max_delay_ms, attempt_timeout_ms, version,"
    " attempt_count, effect_uncertain, deadline_at, created_at"
)


class Shop:
    def __init__(self, client, subscription_id, dsn):
        self.client, self.subscription_id, self.dsn = client, subscription_id, dsn

    async def add(self, rows):
        """Store tasks as (handler, state, is_delayed), some at the same time. Return their ids, the newest first."""
        model = (await self.client.submit("model", 0, delay_s=3600)).task_id
        ids = [f"{model[:20]}{number:012x}" for number in range(len(rows))]
        values = ", ".join(
            f"ROW('{task_id}', '{handler}', '{state}', {int(is_delayed)}, {number})"
            for number, (task_id, (handler, state, is_delayed)) in enumerate(zip(ids, rows, strict=True))
        )
        await admin.named_rows(
            self.dsn,
            f"INSERT INTO {tasks} (task_id, handler, state, priority, available_at, updated_at, {COPIED})"
            " SELECT id, name, its_state, number MOD 3, created_at + INTERVAL is_delayed HOUR,"
            f" created_at - INTERVAL 1 HOUR + INTERVAL number DIV 7 SECOND, {COPIED}"
            f" FROM (VALUES {values}) AS new (id, name, its_state, is_delayed, number), {tasks}"
            f" WHERE task_id = '{model}'",
        )
        await admin.named_rows(self.dsn, f"DELETE FROM {tasks} WHERE task_id = '{model}'")
        return dict(zip(reversed(ids), reversed(rows), strict=True))

    async def pages(self, **conditions):
        found, after = [], UNSET
        while after is not UNSET or not found:
            request = SearchTasks(subscription_id=self.subscription_id, after=after, limit=200, **conditions)
            page = await search_tasks(self.client, request)
            found.append([one.task.task_id for one in page.tasks])
            after = page.next
        return found

    async def found(self, **conditions):
        return [one for page in await self.pages(**conditions) for one in page]


@pytest.fixture
async def shop(node, credentials, api, platform_dsn):
    async with OrbitClient(node.base_url, credentials_of(credentials)) as client:
        yield Shop(client, await subscribe(api), platform_dsn)


async def test_each_way_finds_all_wanted_tasks_once_and_in_order(shop):
    chance = random.Random(1)
    rows = [("rare", "SUCCEEDED", False), ("rare", "WAITING", True)]
    rows += [("old", "SUCCEEDED", False)] * (LOOKED_AT + 10)
    rows += [(chance.choice(("one", "two")), "SUCCEEDED", False) for _ in range(LOOKED_AT + 300)]
    rows += [("old", "FAILED", False), ("one", "WAITING", False), ("celery.announce", "SUCCEEDED", False)] * 3
    rows += [("celery.announce", "FAILED", False)]
    stored = await shop.add(rows)

    def ids(wanted):
        return [task_id for task_id, row in stored.items() if wanted(*row)]

    assert await shop.pages(handlers=["rare"]) == [ids(lambda handler, *_: handler == "rare")], "at once, however old"
    old = await shop.pages(handlers=["old"])
    assert [one for page in old for one in page] == ids(lambda handler, *_: handler == "old")
    assert len(old[0]) < 200, "one request does not look at all the newer ones"
    assert await shop.found(states=[TaskState.FAILED]) == ids(lambda _, state, __: state == "FAILED")
    assert await shop.found(handlers=["celery.announce"]) == ids(lambda *row: row[:2] == ("celery.announce", "FAILED"))
    every_announcement = await shop.found(handlers=["celery.announce"], announcements=True)
    assert every_announcement == ids(lambda *row: row[0] == "celery.announce")
    for is_delayed in (True, False):
        found = await shop.found(states=[TaskState.WAITING], delayed=is_delayed)
        assert found == ids(lambda *row, is_delayed=is_delayed: row[1:] == ("WAITING", is_delayed))

    counts = {one.handler: (one.due, one.delayed) for one in (await get_task_figures(shop.client)).kinds}
    assert counts == {"rare": (0, 1), "one": (3, 0)}


async def test_the_charts_count_each_task_once_before_and_after_it_is_in_the_sums(shop):
    await shop.add([("one", "SUCCEEDED", False)] * 5 + [("one", "FAILED", False), ("celery.announce", "FAILED", False)])

    async def counted():
        day = (await get_task_figures(shop.client)).day
        return sum(one.succeeded for one in day), sum(one.failed for one in day)

    before = await counted()
    async with LanePool(shop.dsn, 1, name="test") as pool:
        await add_up(pool, 10)
    assert before == await counted() == (5, 1)


async def test_a_retry_takes_the_place_of_its_task(shop):
    first = (await shop.client.submit("shop.mail", 1)).task_id
    await shop.client.cancel_task(first)
    assert await shop.found() == [first]
    retry = (await shop.client.retry_task("again", first)).task.task_id
    assert (await shop.found(), await shop.found(task_ids=[first])) == ([retry], [first])


async def test_the_subscription_must_be_the_callers(shop):
    with pytest.raises(HTTPError) as refused:
        await search_tasks(shop.client, SearchTasks(subscription_id="0" * 32))
    assert refused.value.status == 404

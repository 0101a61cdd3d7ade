"""The buttons "Retry" and "Give up", pressed in a process without the handler, and what receivers then do."""
# ruff: noqa: F811 - the imported fixture is an argument

import asyncio
from functools import partial

import pytest

from orbit.mysql.pool import LanePool
from orbit.sdk import OrbitClient
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.quarantine import QuarantineState
from receiver.core.repair.results import discard_results, retry_results
from receiver.core.settings import load_consume_settings
from tests.integration.receiver.core.commands.test_failures import shop  # noqa: F401 - a fixture
from tests.support.database.admin import named_rows
from tests.support.database.dump import dump, restore
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import message

UNKNOWN = "0" * 32
FENCES = ("0_receiver_fence", "zzz_receiver_fence")


class Page:
    """What a web process has. Each button is pressed twice, once with both clicks at the same time."""

    def __init__(self, client, subscription_id, rows):
        self.rows, self.arguments = rows, (client, subscription_id, rows)
        self.retry, self.discard = partial(self._press, retry_results), partial(self._press, discard_results)

    async def _press(self, button, *delivery_ids):
        first, second = await asyncio.gather(*(button(*self.arguments, delivery_ids) for _ in range(2)))
        assert first == second == await button(*self.arguments, delivery_ids)
        return first

    async def requested(self):
        return {one.delivery_id for one in await self.rows.list_entries() if one.is_retry_requested}

    async def until_carried_out(self):
        await eventually(self.requested, lambda requested: not requested)

    async def entry(self, delivery_id):
        return (await self.rows.read(delivery_id))[0]


@pytest.fixture
async def page(shop):
    settings = load_consume_settings(shop.variables)
    async with OrbitClient.from_environment(shop.variables) as client, LanePool(settings.dsn, 2, name="page") as lanes:
        yield Page(client, settings.subscription_id, Quarantine(lanes, **settings.scope))


async def change(shop, delivery_id, assignments):
    await shop.change(assignments, f"delivery_id = '{delivery_id}'")


async def in_orbit(shop):
    return {row["delivery_id"]: row for row in (await shop.deliveries()).values()}


async def test_a_receiver_that_starts_later_stores_each_kind_of_result_once(shop, page):
    failed = await shop.fail(*(f"order-{number}" for number in range(10)))
    _, due, without_row, expired, discarded, only_in_orbit, removed, replayed, counting, unwanted = failed.values()
    await change(shop, due, "state = 'PENDING'")
    await change(shop, expired, "state = 'EXPIRED', attempt_budget = attempts")
    await change(shop, only_in_orbit, "state = 'DISCARDED'")
    await change(shop, replayed, "state = 'ACKED', acked_at = UTC_TIMESTAMP()")
    await change(shop, counting, "cause = 'retry'")
    assert await page.discard(discarded, removed, unwanted, UNKNOWN) == {discarded, removed, unwanted}
    await named_rows(shop.platform, "DELETE FROM deliveries WHERE delivery_id = %s", removed)
    await shop.tables.sql("DELETE FROM receiver_quarantine WHERE delivery_id = %s", without_row)
    await shop.tables.sql("DELETE FROM broken")

    wanted = set(failed.values()) - {counting}
    assert await page.retry(*failed.values(), UNKNOWN) == wanted
    assert await page.discard(unwanted) == {unwanted}
    wanted.remove(unwanted)
    assert await page.requested() == wanted - {expired}
    granted = (await in_orbit(shop))[expired]
    assert (granted["state"], granted["attempt_budget"]) == ("PENDING", granted["attempts"] + 1)
    assert await shop.orders() == {}

    async with shop.receiver():
        await page.until_carried_out()
        await eventually(lambda: in_orbit(shop), lambda rows: rows[expired]["state"] == "ACKED")
        assert await page.retry(*wanted) == wanted
        assert (await page.requested(), await page.discard(*wanted, counting)) == (set(), {counting})
        await shop.until_finished()
    assert await shop.orders() == {task_id: 1 for task_id, one in failed.items() if one in wanted}
    assert (await shop.status())["problems"] == []


@pytest.mark.long
async def test_one_of_two_receivers_tries_only_the_chosen_results_and_records_their_new_cause(shop, page):
    async with shop.receiver() as first, shop.receiver() as second:
        for process in (first, second):
            await process.logged(message("consuming"))
        tasks = await shop.results("order-1", "order-2", "order-3")
        await eventually(page.rows.list_entries, lambda entries: len(entries) == len(tasks))
        await eventually(lambda: wait_for_an_hour(shop), lambda count: count == len(tasks))
        waiting, discarded, other = [(await shop.deliveries())[one]["delivery_id"] for one in tasks]
        await page.discard(discarded)
        await shop.tables.sql("UPDATE broken SET other = 1")

        await retry_results(*page.arguments, [waiting, discarded])
        await page.until_carried_out()
        entries = [await page.entry(one) for one in (waiting, discarded, other)]
        assert [one.state for one in entries] == [QuarantineState.OPEN, QuarantineState.DISCARDED, QuarantineState.OPEN]
        assert [one.detail.split()[0] for one in entries] == ["ValueError", "ValueError", "KeyError"]
        assert entries[2].cause == (await in_orbit(shop))[other]["cause"]

        await shop.tables.sql("DELETE FROM broken")
        await page.retry(waiting)
        await shop.until_finished()
    tried = [line["delivery_id"] for line in (*first.log, *second.log) if message("requested retry failed")(line)]
    assert sorted(tried) == sorted([waiting, discarded])
    assert await shop.orders() == {tasks[0]: 1, tasks[2]: 1}


async def wait_for_an_hour(shop):
    """Prolong the delays of the deliveries that no receiver has now. Return how many wait that long."""
    await shop.change("lease_until = UTC_TIMESTAMP() + INTERVAL 1 HOUR", "state = 'LEASED' AND spent = 2")
    query = "SELECT 1 FROM deliveries WHERE subscription_id = %s AND lease_until > UTC_TIMESTAMP() + INTERVAL 5 MINUTE"
    return len(await named_rows(shop.platform, query, shop.variables["ORBIT_SUBSCRIPTION_ID"]))


@pytest.mark.long
async def test_a_request_overrides_a_prune(shop, page):
    ((task_id, delivery_id),) = (await shop.fail("order-1")).items()
    await page.discard(delivery_id)
    await shop.tables.sql("DELETE FROM broken")
    await shop.tables.sql(
        "INSERT INTO receiver_state SELECT consumer_name, queue_id, 'tasks_pruned_until', '2100-01-01T00:00:00Z', NOW()"
        " FROM receiver_quarantine"
    )
    await page.retry(delivery_id)
    async with shop.receiver():
        await page.until_carried_out()
    assert await shop.orders() == {task_id: 1}


@pytest.mark.long
async def test_a_request_waits_for_the_end_of_a_restore(shop, page):
    """The backup is from before the first start, and the receiver looks for requests before it looks for a loss."""
    backup = await asyncio.to_thread(dump, shop.tables.dsns.admin)
    ((task_id, delivery_id),) = (await shop.fail("order-1")).items()
    await page.discard(delivery_id)
    await shop.tables.sql("DELETE FROM broken")
    async with shop.receiver() as process:
        await process.logged(message("consuming"))
        await asyncio.to_thread(restore, shop.tables.dsns.admin, {table: backup[table] for table in FENCES})
        await page.retry(delivery_id)
        await process.logged(message("database unavailable"))
        assert (await shop.orders(), await page.requested()) == ({}, {delivery_id})
        assert (await shop.run("replay --missing")).code == 0
        await page.until_carried_out()
    assert await shop.orders() == {task_id: 1}

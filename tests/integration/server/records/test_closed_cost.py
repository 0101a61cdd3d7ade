"""Closed subscriptions add nothing to the rows that a task reads."""

import pytest

from orbit.mysql.statement import Statement
from orbit.protocol.http.tasks import EventType
from orbit.server.decide.retention import Rule
from orbit.server.records import uncommitted
from orbit.server.records.ledger import Ledger
from orbit.server.services.events import closing
from orbit.server.services.histories import read_members
from orbit.server.services.retention import _remove_tasks
from tests.integration.server.records.test_cost import AT, node  # noqa: F401 - a fixture
from tests.support.platform.deliveries import Shop

# ruff: noqa: F811 - the fixture

pytestmark = pytest.mark.older_mysql

CLOSED = 500


async def add_closed(shop):
    """Close one subscription, and copy it."""
    first = await shop.subscribe()
    await closing.close(shop.platform, shop.caller, first, dry_run=False)
    same = "namespace_id, application_id, queue_id, event_types, enabled, window_size, attempt_budget, created_at"
    await shop.change(
        f"INSERT INTO subscriptions (subscription_id, {same}, updated_at)"
        f" SELECT LEFT(SHA2(CONCAT(subscription_id, n), 256), 32), {same}, updated_at FROM subscriptions,"
        f" JSON_TABLE('{list(range(CLOSED - 1))}', '$[*]' COLUMNS (n INT PATH '$')) AS copies"
        f" WHERE subscription_id = '{first}'"
    )


async def reads_of(shop, work):
    """Return the number of index entries and rows that `work` reads in a transaction."""

    async def reads(tx):
        return sum(int(value) for _, value in await tx.fetch(Statement("SHOW SESSION STATUS LIKE 'Handler_read%%'")))

    async def counted(tx):
        # What InnoDB skips for a pushed condition is not counted.
        await tx.execute(Statement("SET optimizer_switch = 'index_condition_pushdown=off'"))
        before = await reads(tx)
        await work(tx)
        return await reads(tx) - before

    return await shop.platform.write(counted)


@pytest.fixture
async def shop(node):
    """An application with one open subscription, which is bound to a receiver."""
    shop = await Shop.open(*node)
    binding = f'{{"name":"shop","database_id":"{"a" * 32}","location":"{"a" * 32}","handler":true}}'
    subscription_id = await shop.subscribe(event_type=EventType.SUBMITTED)
    await shop.change(f"UPDATE subscriptions SET binding = '{binding}' WHERE subscription_id = '{subscription_id}'")
    return shop


STEPS = {
    "change": lambda tx, shop, _: Ledger.open(tx, shop.platform.wake, shop.caller.queue_id),
    "list": lambda tx, _, task_ids: uncommitted.of_tasks(tx, task_ids),
    "check for retention": lambda tx, _, task_ids: read_members(tx, task_ids),
}


@pytest.mark.parametrize("step", STEPS)
async def test_a_task_reads_no_closed_subscription(shop, step):
    task_ids = await shop.submit(3)
    before = await reads_of(shop, lambda tx: STEPS[step](tx, shop, task_ids))
    await add_closed(shop)
    assert await reads_of(shop, lambda tx: STEPS[step](tx, shop, task_ids)) <= before + 10


async def test_a_removal_reads_closed_subscriptions_once_for_all_its_tasks(shop):
    await add_closed(shop)
    task_ids = await shop.submit(20)
    tasks = list((await shop.platform.read(lambda tx: read_members(tx, task_ids))).values())
    reads = await reads_of(shop, lambda tx: _remove_tasks(tx, Rule(shop.caller.queue_id, AT, AT), tasks))
    assert reads < 4 * CLOSED


async def test_a_removal_takes_the_deliveries_of_a_closed_subscription(shop):
    closed = await shop.subscribe()
    task_ids = await shop.submit()
    await closing.close(shop.platform, shop.caller, closed, dry_run=False)
    tasks = list((await shop.platform.read(lambda tx: read_members(tx, task_ids))).values())
    await shop.platform.write(lambda tx: _remove_tasks(tx, Rule(shop.caller.queue_id, AT, AT), tasks))
    assert await shop.rows(closed) == []

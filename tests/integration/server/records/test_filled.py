"""The revisions that fill in columns work in pages, and go on after an interruption."""
# ruff: noqa: F811 - the imported fixtures are arguments

import asyncio

import pytest
from sqlalchemy import Engine, event

from orbit.server.records.migrate import migrate
from tests.integration.server.services.events.test_closing import add_deliveries, client  # noqa: F401
from tests.support.database import admin
from tests.support.platform.layout import separate_only
from tests.support.receiver.fixtures.process import subscribe

pytestmark = [separate_only, pytest.mark.older_mysql]


async def migrate_again(dsn):
    await admin.sql(dsn, "UPDATE alembic_version SET version_num = '0048'")
    await asyncio.to_thread(migrate, dsn)


@pytest.mark.oceanbase
async def test_tasks_get_the_key_of_their_receipt(api, client, platform_dsn):
    first = (await api.submit("order-1")).json()["task"]["task_id"]
    task_ids = [first]
    for number in range(2):
        await api.cancel(task_ids[-1])
        task_ids.append((await client.retry_task(f"retry-{number}", task_ids[-1])).task.task_id)
    await admin.sql(platform_dsn, "UPDATE tasks SET operation_key = NULL")

    await migrate_again(platform_dsn)

    page = await client.find_tasks("order-1", limit=1)
    rest = await client.find_tasks("order-1", after=page.next)
    assert [task.task_id for task in (*page.tasks, *rest.tasks)] == task_ids


async def test_an_interrupted_run_keeps_its_pages(api, platform_dsn):
    subscription_id, updates = await subscribe(api), []
    await add_deliveries(platform_dsn, subscription_id, 5)
    await admin.sql(platform_dsn, "UPDATE deliveries SET state = 'DISCARDED'")

    def interrupt(_connection, _cursor, statement, *_):
        if "UPDATE deliveries AS d" in statement:
            updates.append(statement)
            if len(updates) == 2:
                raise ZeroDivisionError

    event.listen(Engine, "after_cursor_execute", interrupt)
    try:
        with pytest.raises(ZeroDivisionError):
            await migrate_again(platform_dsn)
        assert await admin.sql(platform_dsn, "SELECT COUNT(discarded_at) FROM deliveries") == [(2000,)]
        await asyncio.to_thread(migrate, platform_dsn)
    finally:
        event.remove(Engine, "after_cursor_execute", interrupt)

    assert (await admin.sql(platform_dsn, "SELECT COUNT(discarded_at) FROM deliveries"), len(updates)) == ([(5000,)], 4)


async def test_gaps_that_an_earlier_dump_does_not_know_are_removed(api, client, platform_dsn):
    subscription_id = await subscribe(api)
    gap = "(%s, 7, 'CLOSED', '2020-01-01', '2020-01-02', NULL, NULL, NULL)"
    await admin.sql(platform_dsn, f"INSERT INTO subscription_gaps VALUES {gap}", subscription_id)
    assert (await client.list_replay(subscription_id)).gap

    await migrate_again(platform_dsn)

    assert not (await client.list_replay(subscription_id)).gap


@pytest.mark.oceanbase
async def test_results_from_before_an_old_subscription_are_recorded_once(api, client, platform_dsn):
    in_time = await subscribe(api)
    await api.cancel((await api.submit("order-1")).json()["task"]["task_id"])
    late = await subscribe(api)
    recorded = (await client.list_replay(late)).earlier
    await admin.sql(platform_dsn, "DELETE FROM subscription_gaps WHERE subscription_id = %s", late)
    assert recorded
    assert not (await client.list_replay(late)).earlier

    await migrate_again(platform_dsn)
    assert (await client.list_replay(late)).earlier == recorded
    assert not (await client.list_replay(in_time)).earlier

    await client.end_gap(late, recorded.number, fetched=False)
    await migrate_again(platform_dsn)
    assert not (await client.list_replay(late)).earlier

"""Pages, lists and metrics examine no more rows when the tables have grown."""

from datetime import datetime

import pytest

from orbit.mysql.statement import Statement
from orbit.server.records import browse, depths, replay, retention, task_reads
from orbit.server.records.tables import tasks
from tests.support.platform.deliveries import Shop, open_node

pytestmark = pytest.mark.older_mysql

AT = datetime.fromisoformat("2020-01-01")
MIDDLE = "8" + "0" * 31


@pytest.fixture(scope="module")
async def node(platform_dsn):
    platform = open_node(platform_dsn)
    yield platform, platform_dsn
    await platform.pool.close()


async def add_tasks(shop, count, **columns):
    """Copy a new task. `columns` are SQL, in which `n` is the number of the copy."""
    (first,) = await shop.submit()
    columns["task_id"] = "LEFT(SHA2(CONCAT(task_id, n), 256), 32)"
    names = [one.name for one in tasks.c if one.computed is None]
    for start in range(0, count, 500):
        numbers = list(range(start, min(count, start + 500)))
        await shop.change(
            f"INSERT INTO tasks ({', '.join(names)}) SELECT {', '.join(columns.get(one, one) for one in names)}"
            f" FROM tasks, JSON_TABLE('{numbers}', '$[*]' COLUMNS (n INT PATH '$')) AS copies WHERE task_id = '{first}'"
        )


async def examined(shop, statement, **given):
    """Return a query's rows, and the number of index entries and rows that it has read."""

    async def reads(tx):
        return sum(int(value) for _, value in await tx.fetch(Statement("SHOW SESSION STATUS LIKE 'Handler_read%%'")))

    async def work(tx):
        # What InnoDB skips for a pushed condition is not counted.
        await tx.execute(Statement("SET optimizer_switch = 'index_condition_pushdown=off'"))
        before = await reads(tx)
        rows = await tx.fetch(statement, {name: given[name] for name in statement.names if name in given})
        return rows, await reads(tx) - before

    return await shop.platform.pool.run(work, budget_s=10)


@pytest.mark.parametrize("times", ["n - 500", "0"], ids=["different times", "one time"])
async def test_a_page_from_the_middle_reads_only_itself(node, times):
    shop = await Shop.open(*node)
    given = {"queue_id": shop.caller.queue_id, "application_id": shop.caller.application_id, "days": 1}
    given |= {"before": datetime.fromisoformat("2021-01-01")}
    given |= {"state": "FAILED", "states": ["FAILED", "SUCCEEDED"], "count": 10, "page": 10}
    given |= {"at": AT, "time": AT, "task_id": MIDDLE}
    for more in (600, 2000):
        await add_tasks(shop, more, state="'FAILED'", updated_at=f"'{AT}' + INTERVAL ({times}) SECOND")
        for statement in (browse.APPLICATIONS, browse.TASKS, replay.TASKS, task_reads.LIST, retention.OLD):
            rows, reads = await examined(shop, statement, **given)
            assert len(rows) == (1 if statement is browse.APPLICATIONS else 10), statement.text
            assert reads < 60, statement.text
        rows, reads = await examined(shop, retention.NEXT_APPLICATION, **given, after="")
        assert (rows, reads < 10) == ([(shop.caller.application_id,)], True)


@pytest.mark.long
async def test_a_late_task_is_found_behind_delayed_ones(node):
    shop = await Shop.open(*node)
    queue_id = shop.caller.queue_id
    delayed = {"concurrency_key": "IF(MOD(n, 2), n, NULL)", "available_at": "UTC_TIMESTAMP(6) + INTERVAL 1 HOUR"}
    costs = []
    for more, hours, late in ((depths.MOST, 2, {"concurrency_key": "'z'"}), (2000, 3, {"handler": "'z'"})):
        await add_tasks(shop, more, **delayed)
        await add_tasks(shop, 1, available_at=f"UTC_TIMESTAMP(6) - INTERVAL {hours} HOUR", **late)
        found = await shop.platform.pool.read(depths.read_depths, budget_s=10)
        assert [one.waiting_s // 3600 for one in found.queues if one.queue_id == queue_id] == [hours]
        given = {"queue_id": queue_id, "left_out": ["other v1 v1", "z v1 v0"]}
        costs.append(sum([(await examined(shop, one, **given))[1] for one in (depths.TASKS, depths.OLDEST)]))
    assert costs[1] < costs[0] + 100

"""The dashboard's searches and figures examine no more rows when the tables have grown, also with old statistics."""

from unittest.mock import patch

import pytest

from orbit.mysql.statement import Statement
from orbit.protocol.http.search import SearchTasks
from orbit.sdk import TaskState
from orbit.server.records import causes
from orbit.server.records.search import LOOKED_AT
from orbit.server.services.tasks.search import get_figures, search
from tests.integration.server.records.test_cost import add_tasks, node  # noqa: F401 - a fixture
from tests.support.database import admin
from tests.support.platform.deliveries import Shop

pytestmark = pytest.mark.older_mysql

# ruff: noqa: F811 - the fixture

AGO = "UTC_TIMESTAMP(6) - INTERVAL 1 HOUR - INTERVAL n SECOND"
SEARCHES = [
    {},
    {"states": [TaskState.WAITING], "delayed": False},
    {"states": [TaskState.WAITING], "delayed": True},
    {"states": [TaskState.RUNNING]},
    {"handlers": ["test.handler"]},
    {"handlers": ["rare"]},
    {"handlers": ["test.handler"], "task_label": "none"},
    {"until": "2020-01-01T00:00:00Z"},
    {"unstored": True},
]


@pytest.fixture
async def shop(node):
    """The statistics stay those of the empty table."""
    await admin.sql(node[1], "ALTER TABLE tasks STATS_AUTO_RECALC = 0")
    return await Shop.open(*node)


async def cost_of(dsn, work):
    """Repeat the SELECTs of `work` in a session whose counters can be read."""
    with patch.object(Statement, "sql", autospec=True, side_effect=Statement.sql) as sent:
        await work
    async with admin.session(dsn) as session:
        # What InnoDB skips for a pushed condition is not counted.
        await session.sql("SET optimizer_switch = 'index_condition_pushdown=off'")
        for call in sent.call_args_list:
            if (text := Statement.sql(*call.args).decode().strip()).startswith(("SELECT", "(SELECT")):
                await session.sql(text)
        return sum(int(value) for _, value in await session.sql("SHOW SESSION STATUS LIKE 'Handler_read%'"))


@pytest.mark.long
async def test_the_cost_has_a_bound(shop, platform_dsn):
    subscription_id, costs = await shop.subscribe(), []
    await add_tasks(shop, 3, handler="'rare'", updated_at=AGO)
    for _ in range(2):
        await add_tasks(shop, 2 * LOOKED_AT, updated_at=AGO)
        await add_tasks(shop, causes.COUNTED + 1, state="'FAILED'", updated_at=AGO)
        await add_tasks(shop, LOOKED_AT + 1, state="'SUCCEEDED'", updated_at=AGO)
        requests = [SearchTasks(subscription_id=subscription_id, **one) for one in SEARCHES]
        calls = [
            *(search(shop.platform, shop.caller, one) for one in requests),
            get_figures(shop.platform, shop.caller),
        ]
        costs.append([await cost_of(platform_dsn, one) for one in calls])
    assert all(0 < large <= small + 200 for small, large in zip(*costs, strict=True)), costs


async def test_older_causes_move_up_when_the_newer_tasks_are_retried(shop):
    async def counted():
        found = (await get_figures(shop.platform, shop.caller)).causes
        return {one.cause: one.open for one in found.causes}, found.incomplete

    await add_tasks(shop, 2, state="'NEEDS_REVIEW'", error_code="'OLD'", updated_at="'2020-01-01'")
    await add_tasks(shop, causes.OPEN_COUNTED, state="'NEEDS_REVIEW'", error_code="'FLOOD'", updated_at=AGO)
    assert await counted() == ({"FLOOD": causes.OPEN_COUNTED}, [TaskState.NEEDS_REVIEW])
    await shop.change(
        "INSERT INTO audit (namespace_id, queue_id, actor, action, object_id, details, at) SELECT namespace_id,"
        " queue_id, '', 'task.retry', task_id, '{}', updated_at FROM tasks WHERE error_code = 'FLOOD'"
    )
    assert await counted() == ({"OLD": 2}, [])

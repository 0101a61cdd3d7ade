"""MySQL confirms no COMMIT for a while, because it waits for a replica: reads go on, and every write is certain again
afterwards."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

import pytest

from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.server.records.migrate import migrate
from orbit.server.run.monitor import Monitor
from orbit.server.web.errors import NOTHING_CHANGED, UNKNOWN_OUTCOME
from tests.support.database import admin
from tests.support.database.lanes import BUDGET_S, PATIENT, hurried
from tests.support.database.servers import in_thread
from tests.support.database.stalls import standing_commits, waiting_for_a_replica
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.processes.scraped import Scraped

if TYPE_CHECKING:
    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Node

LANES: Final = 4
CALLERS: Final = 6
REFUSED: Final = 3 * LANES
"""So many more calls would exceed the bound, if each left a session."""


async def metric(node: Node, name: str) -> float:
    page = await Monitor(node.platform, node.app.state.sweeper).metrics()
    return Scraped(page.body.decode())[name]


@pytest.mark.long
async def test_a_node_takes_few_sessions_of_a_server_that_confirms_no_commit(own_mysql: MySQLServer) -> None:
    """Each COMMIT that its client gives up leaves a session behind, until the server has no more for anybody."""
    database = await asyncio.to_thread(own_mysql.create_database, "platform")
    dsn = await asyncio.to_thread(own_mysql.create_account, database, PLATFORM_PRIVILEGES)
    await asyncio.to_thread(migrate, dsn)
    async with (
        running_node(dsn, limits=Limits(transaction_s=BUDGET_S), times=PATIENT, lanes=LANES) as node,
        Api(node.base_url, await fresh_credentials(dsn)) as api,
    ):
        task_id = (await api.submit()).json()["task"]["task_id"]
        keys: list[str] = []
        refusals = set()

        async def submit() -> None:
            left = REFUSED // CALLERS + 1
            while left:
                left -= node.platform.pool.stalled
                keys.append(new_id())
                answer = await api.submit(keys[-1])
                refusals.add((answer.status_code, answer.json()["message"]))

        await admin.sql(own_mysql.admin, "SET GLOBAL max_connections = 32")
        async with in_thread(waiting_for_a_replica(own_mysql)):
            with hurried(node.platform.limits, 0.5):
                async with asyncio.timeout(BUDGET_S), asyncio.TaskGroup() as callers:
                    for _ in range(CALLERS):
                        callers.create_task(submit())
            assert refusals == {(503, UNKNOWN_OUTCOME), (503, NOTHING_CHANGED)}
            assert 0 < await asyncio.to_thread(standing_commits, own_mysql) < 3 * LANES
            assert await metric(node, "orbit_commits_stalled") == 1
            assert await metric(node, "orbit_database_up") == 1
            for path in (f"/v1/tasks/{task_id}", "/v1/tasks?state=WAITING", "/readyz"):
                assert (await api.http.get(path)).status_code == 200

        # It needs no restart, and each key stands for one task, whatever its first answer was.
        settled = [await api.submit(key) for key in keys]
        assert await metric(node, "orbit_commits_stalled") == 0
        assert {answer.status_code for answer in settled} == {200, 201}
        assert await admin.sql(dsn, "SELECT COUNT(*) FROM tasks") == [(1 + len(keys),)]

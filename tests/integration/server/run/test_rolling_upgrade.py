"""Two nodes under load go through the steps of docs/separate.md, to a copy of this version with one more revision."""

import asyncio
import os
import shutil
import sys
from contextlib import AsyncExitStack, suppress

import httpx
import pytest

from orbit.protocol.json.values import new_id
from orbit.sdk import OrbitClient
from orbit.server.records.migrate import head_revision
from tests.support.chaos.work import persist
from tests.support.checkout import ROOT
from tests.support.database import admin
from tests.support.failover.front import Front
from tests.support.platform.clients import saved, task
from tests.support.platform.nodes import NodeProcess, fresh_credentials
from tests.support.processes.waiting import until
from tests.support.sdk.runners import counted, quick, running

REVISION = """
from alembic import op
from orbit.server.records.tables import tasks
revision, down_revision = "9999", "{}"
def upgrade():
    op.execute(f"ALTER TABLE {{tasks}} ADD later INT NOT NULL DEFAULT 7 AFTER task_id, ADD INDEX by_later (later)")
"""


@pytest.fixture
def newer(tmp_path):
    """A function that returns the arguments with which Python runs a program of the next version."""
    shutil.copytree(ROOT / "orbit", tmp_path / "orbit")
    (tmp_path / "orbit/server/records/migrations/versions/r9999_later.py").write_text(REVISION.format(head_revision()))
    prelude = f"import sys; sys.path.insert(0, {str(tmp_path)!r}); from orbit import launch"
    return lambda program: ("-c", f"{prelude}; launch.{program}()")


async def is_ready(http, url):
    with suppress(httpx.TransportError):
        return (await http.get(f"{url}/readyz")).status_code == 200
    return False


@pytest.mark.long
async def test_no_task_fails_and_one_node_is_always_ready(platform_dsn, newer, tmp_path):
    credentials = saved(tmp_path / "credentials.json", await fresh_credentials(platform_dsn))
    submitted, calls, probes, over = [], [], [], asyncio.Event()
    runner = quick(concurrency=8)

    @runner.handler("upgrade.work", version="v1", payload_version="v1")
    async def work(_payload, context):
        calls.append(context.task_id)
        seen = len(submitted)
        # So there are running tasks during every step.
        await until(lambda: len(submitted) > seen or over.is_set())
        return {}

    async def load():
        while not over.is_set():
            key, content = new_id(), task(client, handler="upgrade.work")
            accepted = await persist(lambda key=key, content=content: client.submit_task(key, content))
            submitted.append(accepted.task.task_id)
            await until(lambda: len(submitted) - len(calls) < 4)

    async def probe():
        while not over.is_set():
            probes.append([await is_ready(http, url) for url in urls])
            balancer.turn(addresses[0 if probes[-1][0] else 1], end=False)
            await asyncio.sleep(0.05)

    async def both_serve():
        tasks, probed = len(calls), len(probes)
        await until(lambda: len(calls) > tasks + 10 and len(probes) > probed + 1)
        assert all(probes[-1])

    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(NodeProcess(platform_dsn)) for _ in range(2)]
        urls = [node.base_url for node in nodes]
        http = await stack.enter_async_context(httpx.AsyncClient(trust_env=False, timeout=30))
        addresses = [("127.0.0.1", httpx.URL(url).port) for url in urls]
        balancer = await stack.enter_async_context(Front(addresses[0]))
        client = await stack.enter_async_context(OrbitClient(f"http://127.0.0.1:{balancer.port}", credentials))
        await stack.enter_async_context(running(runner, client, alone=False))
        async with asyncio.TaskGroup() as group:
            group.create_task(load())
            group.create_task(probe())
            await both_serve()
            migration = await asyncio.create_subprocess_exec(
                sys.executable,
                *newer("orbit_admin"),
                "migrate",
                env={**os.environ, "ORBIT_MYSQL_DSN": platform_dsn.render()},
            )
            assert await asyncio.wait_for(migration.wait(), 60) == 0
            await both_serve()
            # An old node also comes back on the new schema.
            assert await nodes[1].stop() == 0
            await nodes[1].start()
            await both_serve()
            for node in nodes:
                assert await node.stop() == 0
                successor = NodeProcess(platform_dsn, program=newer("orbit"))
                successor.base_url = node.base_url
                await stack.enter_async_context(successor)
                await both_serve()
            over.set()
        await counted(runner, lambda counts: counts.confirmed == len(submitted))

    assert {tuple(one) for one in probes} == {(True, True), (True, False), (False, True)}
    assert sorted(calls) == sorted(submitted)
    stored = await admin.sql(platform_dsn, "SELECT state, later, COUNT(*) FROM tasks GROUP BY 1, 2")
    assert stored == [("SUCCEEDED", 7, len(submitted))]

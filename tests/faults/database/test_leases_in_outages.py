"""Running tasks outlast an outage that is shorter than the rest of their lease, with a real node and a real MySQL."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from orbit.protocol.json.values import Secret
from orbit.sdk import Credentials, OrbitClient, WorkerRunner
from orbit.sdk.session.supervise import Timing
from tests.support.database.admin import sql
from tests.support.platform.databases import fresh_platform
from tests.support.platform.nodes import Api, NodeProcess, fresh_credentials
from tests.support.processes.waiting import eventually
from tests.support.sdk.runners import counted, running

LEASE_S = 22
OUTAGE_S = 13
"""A worker without leases would try after 12.6 s, and then not before 25.4 s."""


@pytest.fixture
def dsn(own_mysql):
    with fresh_platform(own_mysql) as dsn:
        yield dsn


@asynccontextmanager
async def crash(control, node):
    """The node is down too, so that the worker must connect again."""
    await node.kill()
    await asyncio.to_thread(control.kill)
    # MySQL recovers during the node's outage. Afterwards, that could take the rest of the lease on a busy machine.
    recovery = asyncio.create_task(asyncio.to_thread(control.start))
    try:
        yield
    finally:
        await recovery
    await node.start()


@asynccontextmanager
async def freeze(control, _):
    await asyncio.to_thread(control.pause)
    try:
        yield
    finally:
        await asyncio.to_thread(control.resume)


@pytest.mark.long
@pytest.mark.parametrize("outage", [crash, freeze])
async def test_one_task_goes_on_and_one_that_ends_meanwhile_is_reported(own_mysql, dsn, outage):
    runner = WorkerRunner(timing=Timing(jitter=lambda: 1.0))
    may_end = {"during": asyncio.Event(), "after": asyncio.Event()}

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def wait(payload: str) -> None:
        await may_end[payload].wait()

    content = await fresh_credentials(dsn)
    credentials = Credentials(queue_id=content["queue_id"], token=Secret(content["token"]))
    async with (
        NodeProcess(dsn, options=("--lease", f"{LEASE_S}s")) as node,
        Api(node.base_url, content) as api,
        OrbitClient(node.base_url, credentials) as client,
        running(runner, client),
    ):
        for name in may_end:
            await api.submit(payload=name)
        await counted(runner, lambda counts: counts.calling == 2)
        leases = await sql(dsn, "SELECT lease_until, started_at FROM attempts")
        assert [(until - started).total_seconds() for until, started in leases] == [LEASE_S] * 2

        async with outage(own_mysql.control, node):
            may_end["during"].set()
            await asyncio.sleep(OUTAGE_S)
            assert (runner.counts.reporting, runner.counts.confirmed) == (1, 0)

        await eventually(lambda: sql(dsn, "SELECT 1 WHERE UTC_TIMESTAMP(6) > %s", max(leases)[0]))
        may_end["after"].set()
        await counted(runner, lambda counts: counts.confirmed == 2)
    assert await sql(dsn, "SELECT state FROM tasks") == [("SUCCEEDED",)] * 2

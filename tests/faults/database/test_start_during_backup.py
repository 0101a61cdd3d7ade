"""A backup that locks the tables only makes a start wait."""

import asyncio
import signal
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.server.records.migrate import migrate
from tests.support.database import admin
from tests.support.database.servers import new_receiver
from tests.support.platform.nodes import NodeProcess
from tests.support.processes.waiting import until
from tests.support.receiver.fixtures.database import receiver_database
from tests.support.receiver.fixtures.embedded import Embedded
from tests.support.receiver.fixtures.process import ReceiverProcess, message

WAITING = "waiting to start"
CELERY = "tests.support.receiver.celery_apps.jobs:app"


@asynccontextmanager
async def locked_tables(dsn):
    """Lock as mysqldump does by default."""
    tables = ", ".join(f"`{name}` READ LOCAL" for (name,) in await admin.sql(dsn, "SHOW TABLES"))
    async with admin.session(dsn) as session:
        await session.sql(f"LOCK TABLES {tables}")
        yield


@asynccontextmanager
async def locked_server(dsn):
    async with admin.session(dsn) as session:
        await session.sql("FLUSH TABLES WITH READ LOCK")
        yield


@pytest.fixture(params=[locked_tables, pytest.param(locked_server, marks=pytest.mark.long)])
def backup(request):
    return request.param


@pytest.fixture
def server(request, backup):
    return request.getfixturevalue("own_mysql" if backup is locked_server else "mysql")


@pytest.fixture
def database(server):
    database = server.create_database("backup")
    yield database
    server.drop_database(database)


async def test_a_node_waits(server, database, backup):
    dsn = await asyncio.to_thread(server.create_account, database, PLATFORM_PRIVILEGES)
    await asyncio.to_thread(migrate, dsn)
    node = NodeProcess(dsn)
    async with AsyncExitStack() as stack:
        async with backup(database.admin):
            starting = asyncio.create_task(stack.enter_async_context(node))
            await until(lambda: starting.done() or any(WAITING in line for line in node.log))
            assert not starting.done(), starting.exception()
        await starting
        assert await node.stop() == 0


@pytest.mark.long
async def test_a_receiver_waits_and_a_signal_ends_that(server, backup, variables, results):
    accounts = await new_receiver(server)
    variables |= {"ORBIT_RECEIVER_DSN": accounts.run.render()}
    async with receiver_database(accounts) as receiver, AsyncExitStack() as stack:
        async with backup(accounts.admin):
            stopped, patient = [
                await stack.enter_async_context(ReceiverProcess("consume", variables=variables)) for _ in range(2)
            ]
            await patient.logged(message(WAITING))
            await stopped.logged(message(WAITING))
            stopped.send(signal.SIGTERM)
            assert (await stopped.ended())[0] == 0
        await patient.logged(message("consuming"))
        await results(1)
        assert len(await receiver.sql("SELECT 1 FROM receiver_inbox")) == 1


@pytest.mark.long
@pytest.mark.parametrize("has_run", [False, True], ids=["first start", "restart"])
async def test_an_embedded_worker_waits(server, database, backup, has_run):
    shop = Embedded(database.admin, await asyncio.to_thread(server.create_account, database, ["ALL PRIVILEGES"]))
    await shop.install()
    if has_run:
        async with shop.working(app=CELERY) as worker:
            worker.send(signal.SIGTERM)
            await worker.ended()
    async with AsyncExitStack() as stack:
        async with backup(database.admin):
            worker = await stack.enter_async_context(ReceiverProcess("work", CELERY, variables=shop.variables))
            # The first start has to create its subscription, and so waits for its node.
            await worker.logged(message(WAITING if has_run else "Orbit is not available yet"), count=2)
        await worker.logged(message("working"))

"""Neither a receiver nor a node starts on a database that a filter keeps out of the binary log."""

import asyncio
from dataclasses import replace

import pytest

from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.server.records.migrate import migrate
from orbit.server.run.startup import check_binary_log
from receiver import Receiver
from tests.support.database import admin
from tests.support.database.binlog import log_position
from tests.support.database.local import local_server
from tests.support.database.servers import new_receiver
from tests.support.platform.nodes import NodeProcess
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.database import receiver_database

FILTERS = [
    "--binlog-ignore-db={excluded}",
    pytest.param("--binlog-do-db={logged}", marks=pytest.mark.long),
]


@pytest.fixture
def server():
    with local_server() as started:
        yield started


async def restart(server, *options):
    control, plain = server.control, server.control.program
    await asyncio.to_thread(control.stop)
    control.program = replace(plain, options=(*plain.options, *options))
    await asyncio.to_thread(control.start)
    control.program = plain


async def is_logged(dsn):
    before = await log_position(dsn)
    await admin.sql(dsn, "INSERT INTO receiver_state VALUES ('test', '', UUID(), '', NOW())")
    return await log_position(dsn) != before


@pytest.mark.older_mysql
@pytest.mark.parametrize("option", FILTERS)
async def test_a_receiver_refuses_only_the_excluded_database(server, option, variables):
    excluded, logged = await new_receiver(server), await new_receiver(server)
    async with receiver_database(excluded), receiver_database(logged) as other:
        await restart(server, option.format(excluded=excluded.run.database, logged=logged.run.database))
        assert (await is_logged(excluded.admin), await is_logged(logged.admin)) == (False, True)
        await other.probe().rehearse()

        variables |= {"ORBIT_RECEIVER_DSN": excluded.run.render()}
        for answer in await ran("consume", "doctor", "replay --missing", variables=variables):
            assert (answer.code, "binlog-ignore-db" in f"{answer.out}{answer.said}") == (1, True), answer
        waived = await ran.one("replay", "--missing", variables=variables | {"ORBIT_MYSQL_WAIVE": "binlog_filter"})
        assert waived.code == 0, waived

        await restart(server)
        async with Receiver(variables=variables) as started:
            assert started.running


@pytest.mark.long
async def test_a_running_receiver_stays_paused_if_the_server_comes_back_with_a_filter(server):
    accounts = await new_receiver(server)
    async with receiver_database(accounts) as receiver:
        assert await receiver.probe().is_outage_over(None, probes=1)
        await restart(server, f"--binlog-ignore-db={accounts.run.database}")
        assert not await receiver.probe().is_outage_over(None, probes=1)


@pytest.mark.long
async def test_a_node_refuses_an_excluded_database(server):
    database = await asyncio.to_thread(server.create_database, "platform")
    dsn = await asyncio.to_thread(server.create_account, database, PLATFORM_PRIVILEGES)
    await asyncio.to_thread(migrate, dsn)
    await check_binary_log(dsn)
    assert await admin.sql(dsn, "SELECT 1 FROM operations") == []

    await restart(server, f"--binlog-ignore-db={database.name}")
    with pytest.raises(AssertionError, match="binlog-ignore-db"):
        async with NodeProcess(dsn):
            pass

"""Several pods can set up a new database at the same time."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from orbit.mysql.lane import Lane
from receiver.core.records.migrate import SCHEMA_TIMES, lock_schema, migrate
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.embedded import own_database  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import ReceiverProcess, receiver_variables

WAITING = "SELECT 1 FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND STATE = 'User lock'"


async def run_at_once(database, commands, variables):
    """Hold the commands back until each has found the database empty. Return what they have printed."""
    async with AsyncExitStack() as stack:
        processes = []
        async with Lane(database.dsn, SCHEMA_TIMES) as lane:
            for command in commands:
                await lane.read(lock_schema, budget_s=30)  # each time, so that the lane does not count as idle
                processes.append(await stack.enter_async_context(ReceiverProcess(*command, variables=variables)))
                await eventually(lambda: database.sql(WAITING), lambda rows: len(rows) == len(processes))
        endings = await asyncio.gather(*(process.ended(within_s=120) for process in processes))
    assert [code for code, _ in endings] == [0] * len(commands), [process.noise for process in processes]
    assert await migrate(database.dsn, check=True) == []
    return [output for _, output in endings]


async def test_all_get_one_subscription(own_database, node, credentials, tmp_path):  # noqa: F811
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=own_database.dsn)
    commands = [*[["init", "--subscribe"]] * 3, ["init"], ["migrate"]]
    (output,) = set((await run_at_once(own_database, commands, variables))[:3])
    assert "subscription_id=" in output


@pytest.mark.long
async def test_all_install_an_embedded_orbit(own_database):  # noqa: F811
    await run_at_once(own_database, [*[["init", "--embedded"]] * 3, ["migrate"]], own_database.variables)
    assert len(await own_database.sql("SELECT 1 FROM orbit_queues")) == 1

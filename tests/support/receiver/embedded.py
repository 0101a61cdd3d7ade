"""The fixture `embedded`: an application's database with an embedded Orbit, and the table `notes`."""

import asyncio
import os
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from orbit.protocol.embedded import MODULE
from receiver.embedded.install import install
from receiver.setup.install import init
from tests.support.database.admin import named_rows
from tests.support.receiver import jobs
from tests.support.receiver.library import engine_of
from tests.support.receiver.process import ReceiverProcess, message

APP = "tests.support.receiver.jobs:app"


class Embedded:
    """A database with its one account, which has all privileges on it and no others. `variables` name only these."""

    def __init__(self, admin, dsn):
        self.admin, self.dsn = admin, dsn
        self.variables = {"ORBIT_RECEIVER_DSN": dsn.render()}

    async def install(self):
        await init(self.dsn)
        await asyncio.to_thread(install, {"PATH": os.environ["PATH"], **self.variables})
        await self.sql(jobs.SCHEMA)

    async def sql(self, text, *values):
        return await named_rows(self.admin, text, *values)

    async def commit(self, *statements):
        def write():
            with engine_of(self.dsn).begin() as connection:
                for statement in statements:
                    connection.execute(statement)

        await asyncio.to_thread(write)

    async def notes(self):
        return sorted((row["task_key"], row["said"]) for row in await self.sql("SELECT * FROM notes"))

    @asynccontextmanager
    async def working(self, *options, app=APP, **variables):
        """Run `receiver work`, from when it takes tasks."""
        async with ReceiverProcess("work", app, *options, variables=self.variables | variables) as process:
            await process.logged(message("working"))
            yield process


def node_of(parent):
    """Return the pid of the embedded node of a process, or None."""
    for listed in Path(f"/proc/{parent}/task").glob("*/children"):
        for child in listed.read_text().split():
            if MODULE.encode() in command_line(child):
                return int(child)
    return None


def command_line(pid):
    """It is empty if the process has ended."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


@pytest.fixture
def own_database(mysql):
    """An empty database, in which nothing is installed yet."""
    database = mysql.create_database("embedded")
    yield Embedded(database.admin, mysql.create_account(database, ["ALL PRIVILEGES"], for_tests=True))
    mysql.drop_database(database)


@pytest.fixture
async def embedded(own_database):
    await own_database.install()
    return own_database

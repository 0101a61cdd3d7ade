"""The fixture `shop`: a receiver's database with the table `notes`."""

import asyncio

import pytest

from tests.support.receiver import jobs
from tests.support.receiver.library import engine_of


class Shop:
    """The database of `jobs`."""

    def __init__(self, bench):
        self.sql, self.dsn, self._engine = bench.sql, bench.dsns.run.render(), engine_of(bench.dsns.run)
        self.run_dsn = bench.dsns.run

    async def commit(self, *statements):
        def write():
            with self._engine.begin() as connection:
                for statement in statements:
                    connection.execute(statement)

        await asyncio.to_thread(write)

    async def notes(self):
        return sorted((row["task_key"], row["said"]) for row in await self.sql("SELECT * FROM notes"))


@pytest.fixture
async def shop(receiver):
    await receiver.sql(jobs.SCHEMA)
    return Shop(receiver)

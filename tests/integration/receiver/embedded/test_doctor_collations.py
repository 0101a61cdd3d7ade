"""After a whole database was converted to one collation, `doctor` prints the statements that repair our tables."""

import json

import pytest

from receiver.cli.commands.doctor import diagnose
from receiver.core.setup.startup import DatabaseRefused, check_at_start
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.embedded import APP, embedded, own_database  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.process import ReceiverProcess

TABLES = "SELECT TABLE_NAME AS name FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE()"
COLUMNS = (
    "SELECT TABLE_NAME, COLUMN_NAME, COLUMN_TYPE, COLLATION_NAME, COLUMN_COMMENT FROM information_schema.COLUMNS"
    " WHERE TABLE_SCHEMA = DATABASE() ORDER BY 1, 2"
)


async def convert(database, tables="%"):
    for row in await database.sql(f"{TABLES} AND TABLE_NAME LIKE %s", tables):
        await database.sql(f"ALTER TABLE `{row['name']}` CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci")


async def follow(database, advice):
    for statement in advice.partition("run: ")[2].split(";")[:-1]:
        await database.sql(statement)


async def test_the_advice_restores_every_column(receiver, variables):
    await receiver.sql("CREATE TABLE orbit_of_the_moon (name VARCHAR(9) PRIMARY KEY) COLLATE utf8mb4_unicode_ci")
    before = await receiver.sql(COLUMNS)
    await convert(receiver)
    with pytest.raises(DatabaseRefused, match="receiver doctor"):
        await check_at_start(receiver.lane())
    (failed,) = [check async for check in diagnose(variables) if check.state == "failed"]
    await follow(receiver, failed.advice)
    assert await receiver.sql(COLUMNS) == before
    await check_at_start(receiver.lane())


@pytest.mark.parametrize("table", ["receiver_outbox", "receiver_messages", "receiver_receipts"])
async def test_one_converted_table_prevents_the_start(receiver, table):
    await receiver.sql(f"ALTER TABLE {table} CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci")
    with pytest.raises(DatabaseRefused, match=table):
        await check_at_start(receiver.lane())


@pytest.mark.long
@pytest.mark.parametrize("tables", ["%orbit%", pytest.param("%", marks=pytest.mark.long)])
async def test_an_embedded_orbit_only_starts_when_it_tells_keys_apart(embedded, tables):  # noqa: F811
    await embedded.sql("CREATE TABLE orbit_of_the_moon (name VARCHAR(9) PRIMARY KEY)")
    await convert(embedded, tables)
    await embedded.commit(jobs.charge.statement(jobs.Charge(100), key="a"))
    async with ReceiverProcess("work", APP, variables=embedded.variables) as worker:
        code, _ = await worker.ended()
        assert (code, "receiver doctor" in str([*worker.log, *worker.noise]), await embedded.notes()) == (1, True, [])
    async with ReceiverProcess("doctor", "--json", variables=embedded.variables) as doctor:
        _, output = await doctor.ended(within_s=120)
    (check,) = [check for check in map(json.loads, output.splitlines()) if check["check"] == "collation"]
    assert (check["state"], "orbit_of_the_moon" in check["advice"]) == ("failed", False)
    await follow(embedded, check["advice"])
    await embedded.commit(jobs.charge.statement(jobs.Charge(100), key="A"))
    async with embedded.working():
        await eventually(embedded.notes, lambda notes: {key for key, _ in notes} >= {"a", "A"})

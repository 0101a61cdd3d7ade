"""A receiver with a separate Orbit starts while the real `mysql` loads a dump, or afterwards."""

import asyncio
import re
from contextlib import ExitStack

import pytest

from tests.faults.database.test_fence import FENCE, LAST, PAUSED, backup
from tests.support.database import admin
from tests.support.database.dump import client
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import cancelled_task, deliveries, message, subscribe
from tests.support.receiver.fixtures.restores import probing_consumer, problems
from tests.support.repairs.scene import PLATFORM, Database

CONSUMING, WAITING, HOLDING = map(message, ("consuming", "waiting for a restore", "waiting for a replay"))
OPTIONS = ("--single-transaction", "--no-tablespaces", "--compact", "--add-drop-table", "--skip-add-locks")


async def add_step(transaction, event):
    await transaction.execute("INSERT INTO steps (task_id) VALUES (:id)", {"id": event.task_id})


class Parcel:
    """A database whose handler adds a row for each result, to a table that a dump has after the inbox."""

    def __init__(self, dsn, variables, results):
        self.dsn, self.results = dsn, results
        self.variables = variables | {"RECEIVER_HANDLER": f"{__name__}:add_step"}

    async def dump_and_go_on(self, *options):
        """Return a dump that has two of five results, and the tasks of all."""
        async with probing_consumer(self.variables):
            tasks = await self.results(1) + await self.results(1)
            text = await backup(self.dsn, lambda dsn: client("mysqldump", dsn, *OPTIONS, *options))
            for _ in range(3):
                tasks += await self.results(1)
        return text, tasks

    async def load(self, text):
        await asyncio.to_thread(client, "mysql", self.dsn, given=text)

    async def run(self, command, **variables):
        return await ran.one(*command.split(), variables=self.variables | variables)

    async def follow(self, advice, command, **variables):
        assert f"`receiver {command}`" in advice
        assert (await self.run(command, **variables)).code == 0

    async def steps(self):
        return [task_id for (task_id,) in await admin.sql(self.dsn, "SELECT task_id FROM steps ORDER BY id")]


@pytest.fixture
async def parcel(receiver, variables, results):
    await receiver.sql("CREATE TABLE steps (id SERIAL, task_id CHAR(32) NOT NULL)")
    return Parcel(receiver.dsns.admin, variables, results)


def cut(text, before):
    position = text.index(before.encode())
    return text[:position], text[position:]


@pytest.mark.long
@pytest.mark.parametrize(
    ("held_before", "is_emptied"),
    [
        ("DROP TABLE IF EXISTS `steps`", False),
        pytest.param(f"INSERT INTO `{FENCE}`", False, marks=pytest.mark.long),
        pytest.param("INSERT INTO `receiver_inbox`", False, marks=pytest.mark.long),
        pytest.param(f"INSERT INTO `{LAST}`", False, marks=pytest.mark.long),
        pytest.param("INSERT INTO `steps`", True, marks=pytest.mark.long),
    ],
)
async def test_a_start_waits_for_the_load_and_repairs_refuse(parcel, held_before, is_emptied):
    text, tasks = await parcel.dump_and_go_on()
    if is_emptied:
        await parcel.load(f"DROP DATABASE {parcel.dsn.database}; CREATE DATABASE {parcel.dsn.database}".encode())
    begin, rest = cut(text, held_before)
    await parcel.load(begin)
    async with probing_consumer(parcel.variables | {"RECEIVER_AUTO_REPLAY": "1"}) as process:
        await process.logged(WAITING)
        for command in ("replay --missing", "bind", "dismiss", "status"):
            assert (await parcel.run(command)).code == 1, command
        assert not any(map(CONSUMING, process.log))
        await parcel.load(rest)
        await process.logged(CONSUMING)
        assert await problems(parcel.variables) == ""
    assert await parcel.steps() == tasks


@pytest.mark.long
async def test_a_dump_without_the_last_table_is_restored_by_the_advice(parcel):
    text, tasks = await parcel.dump_and_go_on(f"--ignore-table={parcel.dsn.database}.{LAST}")
    await parcel.load(text + f"DELETE FROM {FENCE} WHERE consumer_name = '';".encode())  # 0.13.0 has no such row
    refused = await parcel.run("replay --missing")
    (advice,) = refused.said
    assert refused.code == 1
    await parcel.load(
        "DROP TABLE {}, {}".format(*re.search(r"drop the tables (\w+) and (\w+)", advice).groups()).encode()
    )
    await parcel.follow(advice, "migrate", ORBIT_RECEIVER_DSN=parcel.dsn.render())
    assert (await parcel.run("replay --missing")).code == 0
    async with probing_consumer(parcel.variables):
        tasks += await parcel.results(1)
    assert (await parcel.steps(), await problems(parcel.variables)) == (tasks, "")


async def test_newer_results_wait_for_the_replay(parcel, api, platform_dsn):
    text, tasks = await parcel.dump_and_go_on()
    await parcel.load(text)
    tasks.append(await cancelled_task(api))
    async with probing_consumer(parcel.variables) as process:
        advice = (await process.logged(HOLDING))[0]["reason"]
        await process.logged(CONSUMING)
        assert "receiver replay --missing" in await problems(parcel.variables)
        await parcel.follow(advice, "replay --missing")
        await parcel.results(0)
    assert await parcel.steps() == tasks
    rows = await deliveries(platform_dsn, parcel.variables["ORBIT_SUBSCRIPTION_ID"])
    assert {row["epoch"] for row in rows} == {1}


@pytest.mark.long
async def test_a_paused_receiver_waits_for_the_replay_when_another_one_starts(parcel, api):
    text, tasks = await parcel.dump_and_go_on()
    async with probing_consumer(parcel.variables) as first:
        await first.logged(CONSUMING)
        await parcel.load(text)
        await first.logged(PAUSED)
        tasks.append(await cancelled_task(api))
        async with probing_consumer(parcel.variables):
            await first.logged(message("database available again"))
            await parcel.follow((await first.logged(HOLDING))[0]["reason"], "replay --missing")
        await parcel.results(0)
    assert await parcel.steps() == tasks


async def test_a_loss_that_nothing_can_replay_is_dismissed(parcel, history, api):
    await history.result()
    await history.remove_in_orbit()
    newer = await cancelled_task(api)
    async with probing_consumer(parcel.variables) as process:
        advice = (await process.logged(HOLDING))[0]["reason"]
        await process.logged(CONSUMING)
        assert await parcel.steps() == []
        await parcel.follow(advice, "dismiss")
        assert await eventually(parcel.steps) == [newer]


@pytest.fixture
def databases(parcel, platform_dsn):
    with ExitStack() as stack:
        yield Database(parcel.dsn.with_database(platform_dsn.database), stack, PLATFORM), Database(parcel.dsn, stack)


@pytest.mark.long
async def test_earlier_results_are_reported_after_a_restore_of_orbit_and_then_of_the_inbox(parcel, api, databases):
    tasks = [await cancelled_task(api) for _ in range(2)]
    parcel.variables["ORBIT_SUBSCRIPTION_ID"] = await subscribe(api)
    assert (await parcel.run("bind")).code == 0
    backups = [(database, await asyncio.to_thread(database.dump)) for database in databases]
    assert (await parcel.run("replay --earlier")).code == 0
    assert (await parcel.steps(), await problems(parcel.variables)) == (tasks, "")
    for database, rows in backups:
        await asyncio.to_thread(database.restore, rows)
        async with probing_consumer(parcel.variables) as process:
            await process.logged(CONSUMING)
        assert (await problems(parcel.variables)).endswith("receiver replay --earlier")
    assert await parcel.steps() == []
    assert (await parcel.run("replay --earlier")).code == 0
    assert (await parcel.steps(), await problems(parcel.variables)) == (tasks, "")


@pytest.mark.long
async def test_a_loss_is_given_up_by_the_advice(parcel, history, api):
    await history.result()
    newer = await cancelled_task(api)
    async with probing_consumer(parcel.variables) as process:
        await parcel.follow((await process.logged(HOLDING))[0]["reason"], "dismiss --missing")
        await eventually(parcel.steps)
        assert (await parcel.run("replay --missing")).code == 0
    assert (await parcel.steps(), await problems(parcel.variables)) == ([newer], "")

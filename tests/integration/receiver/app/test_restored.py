"""With a separate Orbit, either database is restored, and each task's own rows end up there once."""

from asyncio import to_thread
from contextlib import ExitStack, asynccontextmanager

import pytest

from orbit.sdk import OrbitClient
from receiver.core.settings import load_consume_settings
from tests.support.database import admin
from tests.support.database.dump import dump, restore
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables
from tests.support.repairs.scene import PLATFORM, Database

JOBS = "tests.support.receiver.apps.credit_jobs"
UNFINISHED = (
    "SELECT 1 FROM tasks WHERE queue_id = %s AND state IN ('WAITING', 'LEASED', 'RUNNING') UNION ALL"
    " SELECT 1 FROM deliveries JOIN events USING (event_id) WHERE events.queue_id = %s AND state <> 'ACKED'"
)
RETRY_ALL = "receiver outbox retry --all"


class Site:
    def __init__(self, variables, shop, dsn, platform_dsn, client):
        self.variables, self.shop, self.dsn, self.platform_dsn, self.client = variables, shop, dsn, platform_dsn, client

    async def in_orbit(self, query):
        return await admin.sql(self.platform_dsn, query, *[self.client.credentials.queue_id] * query.count("%s"))

    async def send(self, line):
        """Run a line of Python with the names of the tasks' module."""
        await self.client.submit("send", line, key=line.replace(" ", ""))

    @asynccontextmanager
    async def working(self):
        """After the block, wait until nothing can run any more."""

        async def is_busy():
            waiting = "SELECT 1 FROM receiver_outbox WHERE state = 'waiting'"
            return [*await self.in_orbit(UNFINISHED), *await self.shop.sql(waiting), *await self.in_orbit(UNFINISHED)]

        async with ReceiverProcess("work", "--threads", variables=self.variables) as worker:
            await worker.logged(message("working"))
            yield
            await eventually(is_busy, [].__eq__, within_s=45)

    async def work(self, *lines):
        async with self.working():
            for line in lines:
                await self.send(line)

    async def run(self, command):
        return await ran.one(*command.removeprefix("receiver ").split(), variables=self.variables)

    async def backup(self):
        return await to_thread(dump, self.dsn)

    async def restore_and_replay(self, backup):
        await to_thread(restore, self.dsn, backup)
        replayed = await self.run("replay --missing --accept-lost-rows")
        assert replayed.code == 0, replayed

    async def follow(self, advice):
        status = await self.run("status")
        assert (status.code, advice in " ".join(status.said)) == (1, True), status
        assert (await self.run(advice)).code == 0


@pytest.fixture
async def site(tmp_path, node, credentials, receiver, shop, platform_dsn):
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin)
    settings = load_consume_settings(variables)
    async with OrbitClient(settings.url, settings.credentials) as client:
        yield Site(variables | {"RECEIVER_HANDLER": f"{JOBS}:celery"}, shop, receiver.dsns.admin, platform_dsn, client)


def paid(*names):
    return sorted((name, said) for name in names for said in ("booked", "credited", "paid"))


@pytest.mark.long
async def test_a_replay_holds_the_tasks_whose_rows_a_restore_has_lost(site):
    async with site.working():
        backup = await site.backup()
        for name in "abc":
            await site.client.submit("pay", name, key=name)
        await site.send("charge.delay('d'); charge.delay('e', retries=1)")
    await site.restore_and_replay(backup)
    await site.follow(RETRY_ALL)
    await site.work()
    assert await site.shop.notes() == paid(*"abcde")
    assert [(await site.run(check)).code for check in ("status", "verify --platform")] == [0, 0]


@pytest.mark.long
async def test_only_lost_steps_run_again_also_for_a_result_that_was_not_acknowledged(site):
    async with site.working():
        backup = await site.backup()
        for name in ("half", "whole"):
            await site.client.submit("pay", name, key=name)
    # The backup is from between the steps of one task, and from before the result of the other.
    await site.shop.sql("DELETE FROM receiver_receipts WHERE task_key = 'half' ORDER BY written_at DESC LIMIT 1")
    await site.shop.sql("DELETE FROM notes WHERE said = 'paid' OR (task_key, said) = ('half', 'credited')")
    later = await site.backup()
    await site.in_orbit(
        "UPDATE deliveries JOIN events USING (event_id) SET state = 'PENDING', acked_at = NULL"
        " WHERE events.queue_id = %s AND JSON_VALUE(event, '$.key') = 'half'"
    )
    await site.restore_and_replay(backup | {table: later[table] for table in ("notes", "receiver_receipts")})
    assert len(await site.shop.sql("SELECT 1 FROM receiver_outbox WHERE state = 'refused'")) == 1
    await site.follow(RETRY_ALL)
    await site.work()
    assert await site.shop.notes() == paid("half", "whole")


@pytest.mark.long
async def test_a_second_run_doubles_neither_its_chain_nor_a_task_that_its_step_sends(site):
    async with site.working():
        backup = await site.backup()
        await site.send("(order.s('a') | charge.s()).delay()")
    await site.restore_and_replay(backup)
    await site.follow(RETRY_ALL)
    await site.work()
    await site.follow("receiver replay --missing")
    (mail,) = await site.shop.sql("SELECT operation_key FROM receiver_outbox WHERE state = 'refused'")
    assert "receiver outbox discard KEY" in " ".join((await site.run("status")).said)
    await site.run(f"outbox discard {mail['operation_key']}")
    assert await site.shop.notes() == sorted([*paid("a"), ("a", "mailed"), ("a", "ordered")])
    assert (await site.run("status")).code == 0


@pytest.mark.long
@pytest.mark.parametrize("removal", ["prune", "inbox"])
async def test_receipts_that_were_pruned_do_not_look_lost(site, removal):
    async with site.working():
        await site.client.submit("pay", "a", key="a")
    await site.shop.sql("DELETE FROM receiver_receipts")
    await site.shop.sql("DELETE FROM receiver_inbox")
    if removal == "prune":
        await site.shop.sql("DELETE FROM receiver_task_views")
        await site.shop.sql(
            "INSERT INTO receiver_state SELECT consumer_name, queue_id, 'pruned_until',"
            " CONCAT(REPLACE(UTC_TIMESTAMP(6), ' ', 'T'), 'Z'), updated_at FROM receiver_state"
            " WHERE name = 'database_id' AND consumer_name > ''"
        )
    await site.run("replay --missing")
    assert not await site.shop.sql("SELECT 1 FROM receiver_outbox WHERE state = 'refused'")
    assert await site.shop.notes() == paid("a")


async def test_a_task_whose_result_is_stored_does_not_run_again_after_a_restore_of_orbit(site):
    names = ["crashing", "failing", "succeeding"]
    await site.run("init --subscribe")
    for name in names:
        await site.client.submit("unguarded", name, key=name)
    ends = "SELECT state, IF(state = 'FAILED', error_code, result) FROM tasks WHERE queue_id = %s ORDER BY task_id"
    with ExitStack() as stack:
        orbit = await to_thread(Database, site.platform_dsn, stack, (*PLATFORM, "attempts", "worker_receipts"))
        backup = await to_thread(orbit.dump)
        await site.work()
        first_ends = await site.in_orbit(ends)
        await to_thread(orbit.restore, backup)
    await site.in_orbit("UPDATE tasks SET version = version + 1000000 WHERE queue_id = %s")
    await site.work()
    assert await site.shop.notes() == [(name, "ran") for name in names]
    assert await site.in_orbit(ends) == first_ends

"""After each recipe of docs/erasure.md, no column of either database has a customer's address."""

import asyncio
import os
import re
import signal
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta

import pytest

from orbit.protocol.json.values import format_time, new_id, parse_time
from orbit.protocol.limits import Limits
from orbit.protocol.worker.attempt import Outcome
from receiver import outbox
from tests.support.checkout import ROOT
from tests.support.database.admin import named_rows, session, sql
from tests.support.database.servers import in_thread
from tests.support.platform.databases import fresh_platform
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.platform.reviews import Floor, resolve, retry
from tests.support.processes.forked import python
from tests.support.processes.waiting import DEADLINE_S, eventually
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.process import ReceiverProcess, deliveries, message, receiver_variables, subscribe
from tests.support.wire.worker_client import report

PAGE = (ROOT / "docs" / "erasure.md").read_text()
MARKER = "ann.lee"
ADDRESS = f"{MARKER}@example.test"
RESULT = f'{{"to":"{ADDRESS}"}}'
RESULT_TYPES = ["task.succeeded", "task.failed", "task.cancelled", "task.needs_review"]
AGE = timedelta(days=7, hours=2)
"""The page's period, and the hours in which Orbit's nodes or a worker get to a task."""
IN_ORBIT = {"tasks", "attempts", "events", "operations", "audit", "concurrency_permits"}
IN_RECEIVER = {"receiver_inbox", "receiver_task_views", "receiver_quarantine", "receiver_failures", "receiver_outbox"}


async def on_result(tx, event):
    if "refused" in event.key and not os.environ.get("FIXED"):
        raise LookupError(f"no account for {ADDRESS}")
    await tx.execute("INSERT INTO calls (task_id) VALUES (:id)", {"id": event.task_id})


def commands_under(heading):
    section = PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return "".join(re.findall(r"^```sh\n(.*?)^```$", section, re.DOTALL | re.MULTILINE)).splitlines()


async def columns(dsn, condition="TRUE"):
    query = "SELECT TABLE_NAME, COLUMN_NAME FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE()"
    return await sql(dsn, f"{query} AND {condition}")


async def search(dsn):
    """Return each `table.column` that has the marker."""
    query = " UNION ALL ".join(
        f"(SELECT '{table}.{column}' FROM `{table}` WHERE LOCATE('{MARKER}', CAST(`{column}` AS BINARY)) LIMIT 1)"
        for table, column in await columns(dsn)
    )
    return {place for (place,) in await sql(dsn, query)}


def tables_of(places):
    return {place.partition(".")[0].removeprefix("orbit_") for place in places}


class Shop:
    """A queue with a worker, and a receiver whose handler fails for keys that contain `refused`."""

    def __init__(self, floor, database, platform_dsn, variables):
        self.floor, self.database, self.platform_dsn, self.variables = floor, database, platform_dsn, variables
        self.subscription_id = variables["ORBIT_SUBSCRIPTION_ID"]
        self.queue_id = floor.api.queue_id
        self._backdated = set()

    async def receiver(self, command, **variables):
        (answer,) = await ran(command, variables=self.variables | variables)
        assert answer.code == 0, answer
        return answer

    async def type(self, command, **variables):
        """Run a command of the page."""
        program, *words = command.replace("QUEUE_ID", self.queue_id).split()
        if program == "receiver":
            return await self.receiver(" ".join(words), **variables)
        environ = {"PATH": os.environ["PATH"], "ORBIT_MYSQL_DSN": self.platform_dsn.render()}
        process = await python(f"cmd/{program}", *words, env=environ)
        _, errors = await asyncio.wait_for(process.communicate(), DEADLINE_S)
        assert process.returncode == 0, errors
        return None

    @asynccontextmanager
    async def consuming(self):
        async with ReceiverProcess("consume", variables=self.variables) as process:
            await process.logged(message("consuming"))
            yield
            process.send(signal.SIGTERM)
            await process.ended()

    async def start(self, name, **given):
        answer = await self.floor.api.submit(f"{name}-{MARKER}", payload={"to": ADDRESS}, **given)
        return await self.start_next(answer.json()["task"]["task_id"])

    async def start_next(self, task_id=None):
        assignment = await (self.floor.assigned(task_id) if task_id else self.floor.worker.assignment())
        await self.floor.worker.start(assignment.attempt)
        return assignment

    async def start_by_outbox(self, name):
        def commit():
            with engine_of(self.database.dsns.run).begin() as connection:
                connection.execute(outbox.task("text.normalize", {"to": ADDRESS}, key=f"{name}-{MARKER}"))

        await asyncio.to_thread(commit)
        async with self.consuming():
            await eventually(
                lambda: self.database.sql("SELECT 1 FROM receiver_outbox WHERE state <> 'submitted'"),
                lambda rows: not rows,
            )
        return await self.start_next()

    async def finish(self, assignment, outcome=Outcome.SUCCEEDED):
        await self.floor.worker.finish(report(assignment.attempt, outcome, result=RESULT))
        return assignment.task.task_id

    async def deliver(self, *, refused):
        """Consume until all results are decided but so many, which are in the quarantine.

        The times in an event's text move back first, because the receiver keeps a digest of that text.
        """

        def earlier(match):
            return format_time(parse_time(match[0], "time") - AGE)

        query = "SELECT event_id, event FROM events WHERE queue_id = %s"
        for event_id, text in await sql(self.platform_dsn, query, self.queue_id):
            if event_id not in self._backdated:
                self._backdated.add(event_id)
                backdated = re.sub(r"\d{4}-\d\d-\d\dT[\d:.]+Z", earlier, text)
                await sql(self.platform_dsn, "UPDATE events SET event = %s WHERE event_id = %s", backdated, event_id)

        async def are_settled():
            rows = await deliveries(self.platform_dsn, self.subscription_id)
            waiting = {row["delivery_id"] for row in rows if row["state"] not in {"ACKED", "DISCARDED"}}
            kept = {row["delivery_id"] for row in await self.database.sql("SELECT delivery_id FROM receiver_failures")}
            return len(waiting) == refused and waiting <= kept

        async with self.consuming():
            await eventually(are_settled)

    async def delivery_of(self, task_id):
        rows = await deliveries(self.platform_dsn, self.subscription_id)
        return next(row["delivery_id"] for row in rows if row["task_id"] == task_id)

    async def discard_one(self):
        task_id = await self.finish(await self.start_by_outbox("refused"))
        await self.deliver(refused=1)
        await self.receiver(f"quarantine discard {await self.delivery_of(task_id)} --delivery")

    async def discard_only_in_orbit(self, task_id):
        delivery_id = await self.delivery_of(task_id)
        await sql(self.platform_dsn, "UPDATE deliveries SET state = 'EXPIRED' WHERE delivery_id = %s", delivery_id)
        (await self.floor.api.http.post(f"/v1/deliveries/{delivery_id}/discard", json={})).raise_for_status()

    async def leave_copies_everywhere(self):
        await self.finish(await self.start("under-the-old-name"))
        await self.finish(await self.start("refused-under-the-old-name"))
        await self.deliver(refused=1)
        await self.receiver("quarantine retry --all", FIXED="1")
        await self.deliver(refused=0)
        self.variables["RECEIVER_NAME"] = "renamed"
        await self.receiver("bind")

        by_outbox = [await self.start_by_outbox(name) for name in ("stored", "refused-for-good", "never-delivered")]
        _, discarded, undelivered = [await self.finish(assignment) for assignment in by_outbox]
        await self.discard_only_in_orbit(undelivered)
        await self.finish(await self.start("one-at-a-time", concurrency_key=MARKER, labels={"customer": MARKER}))
        failed = await self.finish(await self.start("failed"), Outcome.FAILED)
        (await retry(self.floor.api, failed)).raise_for_status()
        await self.finish(await self.start_next())
        reviewed = await self.finish(await self.start("reviewed"), Outcome.UNKNOWN)
        resolved = await resolve(self.floor.api, reviewed, "SUCCEEDED", evidence=ADDRESS, result={"to": ADDRESS})
        resolved.raise_for_status()
        fixed = await self.finish(await self.start("refused-then-stored"))
        taken_back = await self.finish(await self.start("refused-discarded-then-stored"))
        await self.deliver(refused=3)

        discarded, fixed, taken_back = [await self.delivery_of(task_id) for task_id in (discarded, fixed, taken_back)]
        await self.receiver(f"quarantine discard {discarded} {taken_back} --delivery")
        await self.receiver(f"quarantine retry {fixed} {taken_back} --include-discarded", FIXED="1")
        await self.deliver(refused=0)

    async def let_time_pass(self):
        # The fence's time only goes back in a restore.
        times = "DATA_TYPE = 'datetime' AND GENERATION_EXPRESSION = '' AND NOT TABLE_NAME REGEXP '_receiver_fence$'"
        for dsn in (self.platform_dsn, self.database.dsns.admin):
            async with session(dsn) as admin:
                for table, column in await columns(dsn, times):
                    await admin.sql(
                        f"UPDATE `{table}` SET `{column}` = `{column}` - INTERVAL %s SECOND ORDER BY `{column}`",
                        AGE.total_seconds(),
                    )

    async def copies(self):
        return await search(self.platform_dsn) | await search(self.database.dsns.admin)

    async def check_that_nothing_comes_back(self):
        calls = await self.database.sql("SELECT * FROM calls")
        await self.receiver("status")
        await self.receiver("verify --platform")
        for command in ("replay --missing", "replay --all", "replay --earlier"):
            await self.receiver(f"{command} --yes", FIXED="1")  # the worker has had another handler
        assert await self.copies() == set()
        assert await self.database.sql("SELECT * FROM calls") == calls


@pytest.fixture
async def shop(tmp_path, mysql, receiver_dsns, receiver):
    """It has its own Orbit, because time passes for the whole database."""
    # The test's worker sends no heartbeats, and holds its tasks while commands run.
    limits = Limits(session_s=600, task_lease_s=600, read_idle_s=600)
    async with in_thread(fresh_platform(mysql)) as platform_dsn, running_node(platform_dsn, limits=limits) as node:
        credentials = await fresh_credentials(platform_dsn)
        async with (
            Api(node.base_url, credentials) as api,
            Floor.open(node.base_url, api, concurrency_keys=True) as floor,
        ):
            variables = receiver_variables(
                tmp_path,
                url=node.base_url,
                credentials=credentials,
                dsn=receiver_dsns.run,
                subscription_id=await subscribe(api, event_types=RESULT_TYPES),
            )
            await receiver.sql("CREATE TABLE calls (number SERIAL PRIMARY KEY, task_id CHAR(32))")
            variables["RECEIVER_HANDLER"] = "tests.integration.docs.test_erasure:on_result"
            yield Shop(floor, receiver, platform_dsn, variables)


@asynccontextmanager
async def account(shop, privileges, tables=("*",)):
    """Yield the variable that names a new account for pruning."""
    admin, user = shop.database.dsns.admin, new_id()[:16]
    await sql(admin, f"CREATE USER '{user}' IDENTIFIED BY 'Prune-password-1'")
    try:
        for table in tables:
            await sql(admin, f"GRANT {privileges} ON `{admin.database}`.{table} TO '{user}'")
        yield {"ORBIT_RECEIVER_PRUNE_DSN": replace(admin, user=user, password="Prune-password-1").render()}
    finally:
        await sql(admin, f"DROP USER '{user}'")


async def test_the_recipe_for_consume_leaves_no_copy(shop):
    set_retention, prune = commands_under("With receiver consume")
    await shop.leave_copies_everywhere()
    await shop.type(set_retention)
    await shop.let_time_pass()
    assert tables_of(await shop.copies()) >= IN_ORBIT | IN_RECEIVER

    await shop.type("orbit-admin prune")  # what the nodes do each hour
    async with account(shop, "SELECT, UPDATE, DELETE") as variables:
        counted = await shop.type(f"{prune} --dry-run", **variables)
        pruned = await shop.type(prune, **variables)

    assert await shop.copies() == set()
    assert counted.out.endswith(" would_remove_discarded=1\n")
    assert (pruned.out.split()[-1], pruned.said) == ("removed_discarded=1", [])
    actions = await sql(shop.platform_dsn, "SELECT action FROM audit")
    assert {("task.resolve",), ("task.retry",)} <= set(actions)
    await shop.check_that_nothing_comes_back()


@pytest.mark.long
async def test_the_recipe_for_work_leaves_no_copy(shop):
    (export,) = commands_under("With receiver work")
    name, value = export.removeprefix("export ").split("=")
    await shop.leave_copies_everywhere()
    await shop.let_time_pass()
    assert tables_of(await shop.copies()) >= IN_ORBIT | IN_RECEIVER

    app = "tests.support.receiver.apps.jobs:app"
    variables = {name: value, "RECEIVER_HANDLER": app, "ORBIT_RECEIVER_DSN": shop.database.dsns.admin.render()}
    async with ReceiverProcess("work", app, variables=shop.variables | variables) as worker:
        await worker.logged(message("old tasks removed"))
        assert await shop.copies() == set()
        await shop.check_that_nothing_comes_back()


@pytest.mark.long
async def test_a_discard_stays_while_orbit_has_its_event(shop):
    _, prune = commands_under("With receiver consume")
    await shop.discard_one()
    await shop.let_time_pass()
    # A replay can have brought the event without a delivery, so the oldest delivery is no proof that it is gone.
    await sql(shop.platform_dsn, "DELETE FROM deliveries")

    await shop.type(prune, ORBIT_RECEIVER_PRUNE_DSN=shop.database.dsns.admin.render())

    await shop.receiver("replay --earlier", FIXED="1")
    assert len(await shop.database.sql("SELECT 1 FROM receiver_quarantine")) == 1
    assert await shop.database.sql("SELECT * FROM calls") == []


@pytest.mark.long
async def test_a_pruned_discard_is_not_stored_after_a_restore_of_orbit(shop):
    set_retention, prune = commands_under("With receiver consume")
    await shop.discard_one()
    await shop.type(set_retention)
    await shop.let_time_pass()
    backup = {table: await named_rows(shop.platform_dsn, f"SELECT * FROM {table}") for table in ("tasks", "events")}
    await shop.type("orbit-admin prune")
    await shop.type(prune, ORBIT_RECEIVER_PRUNE_DSN=shop.database.dsns.admin.render())
    assert await shop.copies() == set()

    generated = {column for _, column in await columns(shop.platform_dsn, "GENERATION_EXPRESSION <> ''")}
    for table, rows in backup.items():
        for row in rows:
            values = {column: value for column, value in row.items() if column not in generated}
            assignments = ", ".join(f"`{column}` = %s" for column in values)
            await sql(shop.platform_dsn, f"INSERT INTO {table} SET {assignments}", *values.values())
    replayed = await shop.receiver("replay --earlier", FIXED="1")

    assert "pruned=1" in replayed.out
    assert await shop.database.sql("SELECT * FROM calls") == []


async def test_an_account_that_may_not_delete_from_the_outbox_gets_a_warning(shop):
    set_retention, prune = commands_under("With receiver consume")
    await shop.finish(await shop.start("stored"))
    await shop.discard_one()
    await shop.type(set_retention)
    await shop.let_time_pass()
    await shop.type("orbit-admin prune")

    async with account(shop, "SELECT, UPDATE, DELETE", IN_RECEIVER - {"receiver_outbox"}) as variables:
        pruned = await shop.type(prune, **variables)

    assert pruned.out == "removed_events=1 removed_views=1 removed_outbox_rows=0\n"
    assert any(line.startswith("discarded results stay; set ORBIT_RECEIVER_PRUNE_DSN") for line in pruned.said)

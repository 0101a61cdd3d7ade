"""A database returns to an earlier state: the receiver notices, and every result ends up in the user's table once."""

import asyncio
import json
from dataclasses import replace
from datetime import UTC, datetime

import httpx
import pytest

from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.sandbox import mysql_server
from orbit.sdk import OrbitClient
from orbit.server.services.events import acknowledged
from orbit.server.services.retention import Retention
from receiver.commands.status import collect
from receiver.inbox.state import note_pruned
from receiver.repair.loss.check import LossCheck
from receiver.settings import load_consume
from receiver.setup.install import init
from tests.support.database.admin import named_rows as sql
from tests.support.database.dump import dump, events_in, load_table, restore
from tests.support.database.lanes import PATIENT
from tests.support.database.servers import new_receiver
from tests.support.processes.waiting import eventually, wait_until
from tests.support.receiver import business
from tests.support.receiver.commands import ran
from tests.support.receiver.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    receiver_variables,
    subscribe,
    until_deliveries,
)

HANDLER = {"RECEIVER_HANDLER": f"{business.__name__}:on_result"}
NEXT_SECOND = (
    "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'orders'"
    " AND CREATE_TIME < NOW()"
)
BACK = message("missing events are back")


@pytest.fixture
async def variables(tmp_path, node, credentials, receiver, api):
    return receiver_variables(
        tmp_path,
        url=node.base_url,
        credentials=credentials,
        dsn=receiver.dsns.run,
        subscription_id=await subscribe(api),
    )


@pytest.fixture
def results(api, platform_dsn, variables):
    """Cause results, wait until they are acknowledged, and make them old enough for a checkpoint."""

    async def cause(count):
        subscription_id = variables["ORBIT_SUBSCRIPTION_ID"]
        tasks = [await cancelled_task(api) for _ in range(count)]
        await until_deliveries(
            platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"}, within_s=90
        )
        older = "UPDATE deliveries SET created_at = created_at - INTERVAL 1 HOUR WHERE subscription_id = %s"
        await sql(platform_dsn, older, subscription_id)
        return tasks

    return cause


def hasty(variables, *options):
    return ReceiverProcess("consume", *options, variables=variables, module="tests.support.receiver.hasty")


async def orders(dsn):
    return {row["task_id"]: row["results"] for row in await sql(dsn, "SELECT * FROM orders")}


async def test_last_nights_dump_is_noticed_and_a_handler_waits_for_a_person(receiver, variables, results, platform_dsn):
    dsn, variables = receiver.dsns.admin, variables | HANDLER
    await receiver.sql(business.TABLE)
    async with hasty(variables):
        early = await results(2)
        last_night = await asyncio.to_thread(dump, dsn)
        late = await results(3)
    await asyncio.to_thread(restore, dsn, last_night)
    async with hasty(variables, "--http", "127.0.0.1:0", "--page", "127.0.0.1:0") as process:
        await process.logged(message("events missing"))
        (monitoring,), (page,) = await process.logged(message("monitoring")), await process.logged(message("page"))
        async with httpx.AsyncClient(trust_env=False, timeout=30) as http:
            assert "receiver_missing_events 3" in (await http.get(f"http://{monitoring['address']}/metrics")).text
            assert "replay --missing" in (await http.get(page["url"])).text
        (verified,) = await ran("verify --platform --json", variables=variables)
    assert await orders(dsn) == dict.fromkeys(early, 1)
    assert [one["task_id"] for one in verified.objects if one["key"]] == late
    before, *after = await ran("status", "replay --missing", "status", "verify --platform", variables=variables)
    assert (before.code, [one.code for one in after]) == (1, [0, 0, 0])
    assert "replay --missing" in before.said[-1]
    assert await orders(dsn) == dict.fromkeys(early + late, 1)

    # Now Orbit is the side that has forgotten a result, and has another one than the view.
    await sql(platform_dsn, "DELETE d, e FROM deliveries d JOIN events e USING (event_id) WHERE task_id = %s", late[0])
    other = """UPDATE events SET event = REPLACE(event, '"state"', '"result":1,"state"') WHERE task_id = %s"""
    await sql(platform_dsn, other, late[1])
    (verified,) = await ran("verify --platform --json", variables=variables)
    found = {one["task_id"]: one["problem"] for one in verified.objects if one["key"]}
    assert found == {late[0]: "view_ahead", late[1]: "view_differs"}


async def test_a_loss_that_no_replay_can_repair_is_in_the_metric_of_the_alert(
    receiver, variables, results, platform_dsn, api
):
    async with hasty(variables):
        await results(2)
    await receiver.sql("DELETE FROM receiver_inbox")
    await sql(platform_dsn, "UPDATE queues SET retention_days = 0 WHERE queue_id = %s", api.queue_id)
    async with LanePool(platform_dsn, 1, name="retention") as pool:
        await Retention(pool, 60).run_once()
    async with hasty(variables, "--http", "127.0.0.1:0") as process, httpx.AsyncClient(trust_env=False) as http:
        await process.logged(message("events lost for good"))
        (monitoring,) = await process.logged(message("monitoring"))
        metrics = await http.get(f"http://{monitoring['address']}/metrics", timeout=30)
    assert "receiver_missing_events 2" in metrics.text


async def test_without_a_handler_it_repairs_itself_but_only_after_the_restore(receiver, variables, results):
    dsn = receiver.dsns.admin
    async with hasty(variables) as process:
        await results(1)
        earlier = await asyncio.to_thread(dump, dsn)
        await results(2)
        await asyncio.to_thread(load_table, dsn, "receiver_inbox", earlier["receiver_inbox"])
        await process.logged(message("replay waits for a restore"), count=2)
        assert len(await receiver.inbox()) == 1
        await asyncio.to_thread(load_table, dsn, "receiver_task_views", earlier["receiver_task_views"])
        await process.logged(BACK)
    assert [view["applied_events"] for view in await receiver.views()] == [1, 1, 1]


def stopped(line):
    return "created again" in str(line.get("reason"))


async def problems(variables):
    return " ".join((await collect(load_consume(variables), None))["problems"])


async def advice(variables, condition):
    """Wait until `status` has such problems, and return its last command."""
    return (await eventually(lambda: problems(variables), condition)).rpartition(": ")[2]


@pytest.mark.parametrize("first", ["orders", pytest.param("receiver_inbox", marks=pytest.mark.long)])
async def test_with_a_handler_nothing_is_stored_while_a_dump_is_loaded_until_a_person_says_so(
    receiver, variables, results, api, first
):
    """The user's table comes before ours or after them, and results arrive between any two tables."""
    dsn, variables = receiver.dsns.admin, variables | HANDLER | {"RECEIVER_AUTO_REPLAY": "1"}
    await receiver.sql(business.TABLE)
    async with hasty(variables) as process:
        tasks = await results(1)
        earlier = await asyncio.to_thread(dump, dsn)
        tasks += await results(2)
        for table in sorted(earlier, key=lambda name: (name == "orders") != (first == "orders")):
            await asyncio.to_thread(load_table, dsn, table, earlier[table])
            tasks.append(await cancelled_task(api))
            await process.logged(stopped)
        assert await advice(variables, lambda said: "has paused" in said) == "receiver replay --missing"
        assert (len(await orders(dsn)), len(await receiver.inbox())) == (1, 1)
        await ran("replay --missing", variables=variables)
        await results(0)
        await eventually(lambda: problems(variables), lambda said: not said)
    assert await orders(dsn) == dict.fromkeys(tasks, 1)


async def test_an_automatic_replay_in_the_middle_of_a_restore_that_keeps_the_tables_is_reported(
    receiver, variables, results
):
    dsn, variables = receiver.dsns.admin, variables | HANDLER | {"RECEIVER_AUTO_REPLAY": "1"}
    await receiver.sql(business.TABLE)
    async with hasty(variables) as process:
        tasks = await results(1)
        earlier = await asyncio.to_thread(dump, dsn)
        tasks += await results(2)
        await asyncio.to_thread(
            restore, dsn, {name: earlier[name] for name in ("receiver_inbox", "receiver_task_views")}
        )
        await process.logged(BACK)
        await asyncio.to_thread(restore, dsn, {name: earlier[name] for name in ("receiver_state", "orders")})
        assert len(await orders(dsn)) == 1
        await advice(variables, lambda said: "load the dump again" in said)
    async with hasty(variables) as process:
        await process.logged(message("consuming"))
    assert "load the dump again" in await problems(variables)
    await asyncio.to_thread(restore, dsn, earlier)
    async with hasty(variables) as process:
        await process.logged(BACK)
    assert (await orders(dsn), await problems(variables)) == (dict.fromkeys(tasks, 1), "")


@pytest.mark.parametrize("left_out", ["orders", "receiver_inbox"])
async def test_a_dump_of_only_some_tables_is_reported_although_no_receiver_ran(receiver, variables, results, left_out):
    dsn, variables = receiver.dsns.admin, variables | HANDLER
    await receiver.sql(business.TABLE)
    async with hasty(variables):
        await results(1)
        earlier = await asyncio.to_thread(dump, dsn)
        await results(1)
    for table in sorted(earlier):
        if (table == "orders") != (left_out == "orders"):
            await asyncio.to_thread(load_table, dsn, table, earlier[table])
    async with hasty(variables):
        await results(1)  # storing does not make it forget
    assert f"not these: {left_out}" in await problems(variables)
    (status, replayed) = await ran("status", "replay --missing", variables=variables)
    assert (status.code, f"but not {left_out}" in replayed.said[0]) == (1, True)
    assert [one.code for one in await ran("status", "dismiss", "status", variables=variables)] == [1, 0, 0]


async def test_a_whole_dump_and_a_migration_beside_a_stopped_receiver_raise_no_alarm(receiver, variables, results):
    dsn, variables = receiver.dsns.admin, variables | HANDLER
    await receiver.sql(business.TABLE)
    async with hasty(variables):
        tasks = await results(1)
        earlier = await asyncio.to_thread(dump, dsn)
        tasks += await results(1)
    for table, rows in earlier.items():
        await asyncio.to_thread(load_table, dsn, table, rows)
    (replayed,) = await ran("replay --missing", variables=variables)
    await eventually(lambda: receiver.sql(NEXT_SECOND), bool)
    await receiver.sql("ALTER TABLE orders ADD COLUMN note TEXT, ALGORITHM=COPY")
    assert ("warning" in str(replayed.said), await problems(variables)) == (False, "")
    assert await orders(dsn) == dict.fromkeys(tasks, 1)

    # A replay that has nothing to store also learns of a whole restore, so that a later partial one shows. The note
    # also has a table that was renamed since.
    renamed = "JSON_SET(value, '$.tables.former', JSON_ARRAY('', ''))"
    assert await receiver.sql("SELECT 1 FROM receiver_state WHERE name = 'tables_in_use'")
    await receiver.sql(f"UPDATE receiver_state SET value = {renamed} WHERE name = 'tables_in_use'")
    now = await asyncio.to_thread(dump, dsn)
    for table, rows in now.items():
        await asyncio.to_thread(load_table, dsn, table, rows)
    await ran("replay --missing", variables=variables)
    await asyncio.to_thread(load_table, dsn, "orders", now["orders"][:1])
    assert "not these: receiver_inbox" in await problems(variables)


async def test_a_restore_that_was_noticed_too_late_is_reported_beyond_a_restart(receiver, variables, results):
    """The user's table went back before the receiver's start."""
    dsn, variables = receiver.dsns.admin, variables | HANDLER
    await receiver.sql(business.TABLE)
    earlier = await asyncio.to_thread(dump, dsn)
    async with hasty(variables):
        await results(1)
        for table in sorted(earlier.keys() - {"orders"}):
            await asyncio.to_thread(load_table, dsn, table, earlier[table])
        assert await advice(variables, lambda said: "not these: orders." in said) == "receiver dismiss"
    async with hasty(variables) as process:
        await process.logged(message("consuming"))
    assert "load the dump again" in await problems(variables)
    await ran("dismiss", variables=variables)
    assert "load the dump again" not in await problems(variables)


@pytest.mark.long
async def test_a_transaction_notices_it_by_itself_and_a_migration_is_no_restore(receiver, variables, results, api):
    """This receiver looks at all tables only every 10 s."""
    dsn, variables = receiver.dsns.admin, variables | HANDLER
    for statement in (business.TABLE, "CREATE TABLE scratch (n INT)"):
        await receiver.sql(statement)
    async with ReceiverProcess("consume", variables=variables) as process:
        tasks = await results(1)
        await asyncio.to_thread(load_table, dsn, "scratch", ())
        await receiver.sql("ALTER TABLE orders ADD COLUMN note TEXT")
        tasks += await results(1)
        await eventually(lambda: receiver.sql(NEXT_SECOND), bool)
        await receiver.sql("ALTER TABLE orders DROP COLUMN note")
        await receiver.sql("CREATE INDEX newest ON receiver_inbox (accepted_at)")
        tasks += await results(1)
        now = await asyncio.to_thread(dump, dsn)
        await asyncio.to_thread(load_table, dsn, "orders", now["orders"])
        tasks.append(await cancelled_task(api))
        await process.logged(stopped)
        assert len(await orders(dsn)) == 3
    async with hasty(variables):
        await results(0)
    assert await orders(dsn) == dict.fromkeys(tasks, 1)


async def test_an_instance_that_runs_under_an_earlier_name_stores_nothing(receiver, variables, results, api):
    await receiver.sql(business.TABLE)
    async with ReceiverProcess("consume", variables=variables | HANDLER) as process:
        await results(1)
        await ran("bind", variables=variables | HANDLER | {"RECEIVER_NAME": "new"})
        await cancelled_task(api)
        await process.logged(lambda line: "another name" in str(line.get("reason")))
    assert len(await orders(receiver.dsns.admin)) == 1


@pytest.mark.parametrize("max_open", [0, 10])
async def test_a_checkpoint_saves_work_and_hides_nothing(
    receiver, variables, results, platform_dsn, api, monkeypatch, max_open
):
    monkeypatch.setattr(acknowledged, "PAGE", 2)
    monkeypatch.setattr(acknowledged, "MAX_OPEN", max_open)
    dsn, subscription_id = receiver.dsns.admin, variables["ORBIT_SUBSCRIPTION_ID"]
    async with hasty(variables):
        await results(5)
    ids = [row["event_id"] for row in await deliveries(platform_dsn, subscription_id)]
    await receiver.sql("DELETE FROM receiver_state")
    whole = {"receiver_inbox": (await asyncio.to_thread(dump, dsn))["receiver_inbox"]}
    scope = {"consumer_name": "task-result-view", "queue_id": api.queue_id}

    async def change(event_id, what):
        await sql(platform_dsn, f"UPDATE deliveries SET {what} WHERE event_id = %s", event_id)

    lane = Lane(receiver.dsns.run, PATIENT, name="test")
    async with OrbitClient.from_environment(variables) as client:
        check = LossCheck(client, lane, scope, subscription_id)
        try:
            # A delivery stays open while the checkpoint passes, and is acknowledged and lost later.
            await change(ids[1], "state = 'EXPIRED'")
            await receiver.sql("DELETE FROM receiver_inbox WHERE event_id = %s", ids[1])
            assert await check.missing(advance=True) == []
            await change(ids[1], "state = 'ACKED'")
            assert await check.missing(advance=True) == await check.missing() == [ids[1]]
            await asyncio.to_thread(restore, dsn, whole)
            assert await check.missing(advance=True) == []

            (row,) = await receiver.sql("SELECT value FROM receiver_state")
            path, kept = f"/v1/subscriptions/{subscription_id}/acknowledged", json.loads(row["value"])["checkpoint"]
            assert (await api.http.post(path, json=kept)).json()["event_ids"] == []

            # The inbox goes back without the checkpoint. Pruned, the same rows are no loss.
            await receiver.sql("DELETE FROM receiver_inbox")
            assert sorted(await check.missing()) == sorted(ids[:2])
            await lane.run(lambda tx: note_pruned(tx, scope, datetime.now(UTC)), budget_s=30)
            assert await check.missing(advance=True) == []

            # Orbit went back, and has used a number again. Such a recent delivery stays ahead of the checkpoint.
            await change(ids[-1], "created_at = UTC_TIMESTAMP(6) + INTERVAL 1 MINUTE")
            page = (await api.http.post(path, json=kept)).json()
            assert sorted(page["event_ids"]) == sorted(ids[:2])
            while "next" in page:
                page = (await api.http.post(path, json=page["next"])).json()
            assert (await api.http.post(path, json=page["checkpoint"])).json()["event_ids"] == ids[-1:]
        finally:
            await lane.close()


@pytest.fixture
def replica():
    with mysql_server(own=True) as server:
        yield server


@pytest.mark.long
async def test_a_replica_that_lags_is_promoted_under_two_receivers(variables, results, own_mysql, replica):
    source = own_mysql
    log = (await sql(source.admin, "SHOW BINARY LOGS"))[-1]
    await sql(replica.admin, "SET GLOBAL server_id = 2, GLOBAL super_read_only = ON")
    await sql(
        replica.admin,
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST = %s, SOURCE_PORT = %s, SOURCE_USER = 'copy',"
        " SOURCE_PASSWORD = 'copy', SOURCE_LOG_FILE = %s, SOURCE_LOG_POS = %s, GET_SOURCE_PUBLIC_KEY = 1",
        *(*source.admin.hosts[0], log["Log_name"], log["File_size"]),
    )
    await sql(source.admin, "CREATE USER copy IDENTIFIED BY 'copy'")
    await sql(source.admin, "GRANT REPLICATION SLAVE ON *.* TO copy")
    await sql(replica.admin, "START REPLICA")
    accounts = await new_receiver(source)
    await init(accounts.init)
    await sql(accounts.admin, business.TABLE)
    promoted = replica.admin.with_database(accounts.admin.database)
    both = replace(accounts.run, hosts=(*source.admin.hosts, *replica.admin.hosts))
    variables = variables | HANDLER | {"ORBIT_RECEIVER_DSN": both.render(), "RECEIVER_AUTO_REPLAY": "1"}
    async with (
        ReceiverProcess("consume", variables=variables) as first,
        ReceiverProcess("consume", variables=variables) as second,
    ):
        for process in (first, second):
            await process.logged(message("consuming"))
        tasks = await results(5)
        log = (await sql(source.admin, "SHOW BINARY LOGS"))[-1]
        await sql(replica.admin, "DO SOURCE_POS_WAIT(%s, %s, 20)", log["Log_name"], log["File_size"])
        await sql(replica.admin, "STOP REPLICA IO_THREAD")
        tasks += await results(7)
        await asyncio.to_thread(source.control.kill)
        assert len(events_in(await asyncio.to_thread(dump, promoted))) == 5
        for statement in ("STOP REPLICA", "RESET REPLICA ALL", "SET GLOBAL read_only = OFF"):
            await sql(replica.admin, statement)
        tasks += await results(3)
        await asyncio.to_thread(wait_until, lambda: any(map(BACK, first.log + second.log)), "a replay", deadline_s=90)
    assert await orders(promoted) == dict.fromkeys(tasks, 1)
    assert await problems(variables) == ""

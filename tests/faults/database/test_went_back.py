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
from receiver.core.records.state import advance_pruned_until
from receiver.core.restore.loss import LossCheck
from receiver.core.setup.install import init
from tests.support.database.admin import named_rows as sql
from tests.support.database.dump import dump, events_in, restore
from tests.support.database.lanes import PATIENT
from tests.support.database.servers import new_receiver
from tests.support.page_login import AUTH
from tests.support.processes.waiting import wait_until
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
)
from tests.support.receiver.fixtures.restores import BACK, HANDLER, orders, problems, quick_consumer
from tests.support.receiver.handlers import shop_handler


@pytest.mark.long
async def test_last_nights_dump_is_noticed_and_a_handler_waits_for_a_person(receiver, variables, results, platform_dsn):
    dsn, variables = receiver.dsns.admin, variables | HANDLER
    await receiver.sql(shop_handler.TABLE)
    async with quick_consumer(variables):
        early = await results(2)
        last_night = await asyncio.to_thread(dump, dsn)
        late = await results(3)
    await asyncio.to_thread(restore, dsn, last_night)
    async with quick_consumer(variables, "--http", "127.0.0.1:0", "--page", "127.0.0.1:0") as process:
        await process.logged(message("events missing"))
        (monitoring,), (page,) = await process.logged(message("monitoring")), await process.logged(message("page"))
        async with httpx.AsyncClient(auth=AUTH, trust_env=False, timeout=30) as http:
            assert "receiver_missing_events 3" in (await http.get(f"http://{monitoring['address']}/metrics")).text
            assert "replay --missing" in (await http.get(page["url"])).text
        (verified,) = await ran("verify --platform --json", variables=variables)
    assert await orders(dsn) == dict.fromkeys(early, 1)
    assert [one["task_id"] for one in verified.objects if one["key"]] == late
    before, *after = await ran("status", "replay --missing", "status", "verify --platform", variables=variables)
    assert (before.code, [one.code for one in after]) == (1, [0, 0, 0])
    assert "replay --missing" in before.said[-1]
    assert await orders(dsn) == dict.fromkeys(early + late, 1)


async def test_verify_names_a_result_that_orbit_has_forgotten_or_has_another_of(variables, results, platform_dsn):
    async with quick_consumer(variables):
        late = await results(2)
    await sql(platform_dsn, "DELETE d, e FROM deliveries d JOIN events e USING (event_id) WHERE task_id = %s", late[0])
    other = """UPDATE events SET event = REPLACE(event, '"state"', '"result":1,"state"') WHERE task_id = %s"""
    await sql(platform_dsn, other, late[1])
    (verified,) = await ran("verify --platform --json", variables=variables)
    found = {one["task_id"]: one["problem"] for one in verified.objects if one["key"]}
    assert found == {late[0]: "view_ahead", late[1]: "view_differs"}


@pytest.mark.long
async def test_a_loss_that_no_replay_can_repair_is_in_the_metric_of_the_alert(
    receiver, variables, results, platform_dsn, api
):
    async with quick_consumer(variables):
        await results(2)
    await receiver.sql("DELETE FROM receiver_inbox")
    await sql(platform_dsn, "UPDATE queues SET retention_days = 0 WHERE queue_id = %s", api.queue_id)
    async with LanePool(platform_dsn, 1, name="retention") as pool:
        await Retention(pool, 60).run_once()
    async with (
        quick_consumer(variables, "--http", "127.0.0.1:0") as process,
        httpx.AsyncClient(auth=AUTH, trust_env=False) as http,
    ):
        await process.logged(message("events lost for good"))
        (monitoring,) = await process.logged(message("monitoring"))
        metrics = await http.get(f"http://{monitoring['address']}/metrics", timeout=30)
    assert "receiver_missing_events 2" in metrics.text


@pytest.mark.long
async def test_an_instance_that_runs_under_an_earlier_name_stores_nothing(receiver, variables, results, api):
    await receiver.sql(shop_handler.TABLE)
    async with ReceiverProcess("consume", variables=variables | HANDLER) as process:
        await results(1)
        await ran("bind", variables=variables | HANDLER | {"RECEIVER_NAME": "new"})
        await cancelled_task(api)
        await process.logged(lambda line: "another name" in str(line.get("reason")))
    assert len(await orders(receiver.dsns.admin)) == 1


@pytest.mark.long
@pytest.mark.parametrize("max_open", [0, 10])
async def test_a_checkpoint_saves_work_and_hides_nothing(
    receiver, variables, results, platform_dsn, api, monkeypatch, max_open
):
    monkeypatch.setattr(acknowledged, "PAGE", 2)
    monkeypatch.setattr(acknowledged, "MAX_OPEN", max_open)
    dsn, subscription_id = receiver.dsns.admin, variables["ORBIT_SUBSCRIPTION_ID"]
    async with quick_consumer(variables):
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
            assert await check.find_missing(advance=True) == []
            await change(ids[1], "state = 'ACKED'")
            assert await check.find_missing(advance=True) == await check.find_missing() == [ids[1]]
            await asyncio.to_thread(restore, dsn, whole)
            assert await check.find_missing(advance=True) == []

            (row,) = await receiver.sql("SELECT value FROM receiver_state")
            path, kept = f"/v1/subscriptions/{subscription_id}/acknowledged", json.loads(row["value"])["checkpoint"]
            assert (await api.http.post(path, json=kept)).json()["event_ids"] == []

            # The inbox goes back without the checkpoint. Pruned, the same rows are no loss.
            await receiver.sql("DELETE FROM receiver_inbox")
            assert sorted(await check.find_missing()) == sorted(ids[:2])
            await lane.run(lambda tx: advance_pruned_until(tx, scope, datetime.now(UTC)), budget_s=30)
            assert await check.find_missing(advance=True) == []

            # Orbit went back, and has used a number again. Such a recent delivery stays ahead of the checkpoint.
            await change(ids[-1], "created_at = UTC_TIMESTAMP(6) + INTERVAL 1 MINUTE")
            page = (await api.http.post(path, json=kept)).json()
            assert sorted(page["event_ids"]) == sorted(ids[:2])
            while "next" in page:
                page = (await api.http.post(path, json=page["next"])).json()
            assert (await api.http.post(path, json=page["checkpoint"])).json()["event_ids"] == ids[-1:]
        finally:
            await lane.close()


@pytest.mark.long
async def test_an_inbox_that_goes_back_alone_is_noticed_after_the_clock_has_stepped_back(
    receiver, variables, results, api
):
    dsn, scope = receiver.dsns.admin, {"consumer_name": "task-result-view", "queue_id": api.queue_id}
    async with (
        OrbitClient.from_environment(variables) as client,
        Lane(receiver.dsns.run, PATIENT, name="test") as lane,
    ):
        check = LossCheck(client, lane, scope, variables["ORBIT_SUBSCRIPTION_ID"])
        async with quick_consumer(variables):
            await results(1)
        await receiver.sql("DELETE FROM receiver_state WHERE name LIKE 'checked:%%'")
        await receiver.sql("UPDATE receiver_inbox SET accepted_at = accepted_at + INTERVAL 1 HOUR")
        assert await check.find_missing(advance=True) == []
        earlier = await asyncio.to_thread(dump, dsn)
        async with quick_consumer(variables):
            await results(1)
        assert await check.find_missing(advance=True) == []
        await asyncio.to_thread(restore, dsn, {"receiver_inbox": earlier["receiver_inbox"]})
        assert len(await check.find_missing()) == 1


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
    await sql(accounts.admin, shop_handler.TABLE)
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

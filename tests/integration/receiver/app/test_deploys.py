"""What the start of a release does to schedules, and what a process does with results of a newer release."""

import httpx
import pytest
from structlog.testing import capture_logs

from orbit.sandbox.mysql.ports import free_port
from orbit.sdk import OrbitClient
from receiver import App
from receiver.app.start import declare_schedules
from receiver.core.settings import load_consume_settings
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, message, outcome, until_deliveries


async def start(variables, **options):
    """Declare the schedules of a release with one task. Return what that logs."""
    app = App()
    app.task("sync", **options)(lambda: None)
    with capture_logs() as lines:
        await declare_schedules(app, load_consume_settings(variables))
    return [line["event"] for line in lines if line["event"].startswith("schedule")]


async def test_the_last_start_decides_about_a_schedule_and_logs_each_change(variables):
    said = [await start(variables, every_s=every_s) for every_s in (600, 600, 900, None, None)]
    assert said == [["schedule created"], [], ["schedule changed"], ["schedule ended"], []]
    async with OrbitClient.from_environment(variables) as client:
        assert (await client.list_schedules()).schedules == []


async def test_the_end_of_a_schedule_is_a_warning(variables):
    await start(variables, every_s=600)
    app = App()
    app.task("sync", cron=None)(lambda: None)
    with capture_logs() as lines:
        await declare_schedules(app, load_consume_settings(variables))
    assert [line["log_level"] for line in lines if line["event"] == "schedule ended"] == ["warning"]


@pytest.mark.parametrize(("handler", "paused"), [("other", False), ("sync", True)])
async def test_a_schedule_of_another_handler_or_a_paused_one_is_not_ended(variables, handler, paused):
    async with OrbitClient.from_environment(variables) as client:
        await client.schedule("sync", handler, None, every_s=600)
        if paused:
            await client.pause_schedule("sync")
        before = await client.get_schedule("sync")
        await start(variables, cron=None)
        assert await client.get_schedule("sync") == before


async def test_results_of_an_unknown_type_are_kept_and_leave_the_process_ready(variables, shop):
    address = f"127.0.0.1:{free_port()}"
    async with (
        ReceiverProcess(
            "work", "tests.support.receiver.apps.jobs:app", "--http", address, variables=variables
        ) as process,
        OrbitClient.from_environment(variables) as client,
        httpx.AsyncClient() as http,
    ):
        await process.logged(message("working"))
        for number in range(3):
            await (await client.submit("jobs.newer", None, key=str(number))).cancel()
        await eventually(lambda: shop.sql("SELECT 1 FROM receiver_quarantine"), lambda rows: len(rows) == 3)
        assert (await http.get(f"http://{address}/readyz")).json()["checks"]["handler"] == "ok"
    assert await shop.sql("SELECT 1 FROM receiver_inbox") == []
    assert {line["level"] for line in process.log if line.get("handler") == "jobs.newer"} == {"warning"}


def work(release, variables):
    return ReceiverProcess("work", f"tests.support.receiver.apps.two_releases:{release}", variables=variables)


@pytest.mark.long
async def test_a_new_process_stores_what_an_old_one_has_refused_without_a_delivery(variables, shop, platform_dsn):
    async with work("old", variables) as old, OrbitClient.from_environment(variables) as client:
        subscription_id = (await old.logged(message("consuming")))[0]["subscription_id"]
        task = await client.submit("jobs.added", None, key="a")
        await task.cancel()
        await old.logged(outcome("handler_failed"))
        (waiting,) = await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["spent"])
        assert waiting["attempts"] == 0
        await eventually(lambda: shop.sql("SELECT 1 FROM receiver_quarantine"), bool)
    # Without a cause, no start and no repair makes the delivery due.
    await named_rows(
        platform_dsn,
        "UPDATE deliveries SET state = 'LEASED', spent = 3, cause = NULL, lease_until = '2100-01-01'"
        " WHERE subscription_id = %s",
        subscription_id,
    )
    async with work("new", variables) as new:
        assert (await new.logged(outcome("applied")))[0]["delivery_attempt"] == 0
    assert await shop.notes() == [("a", "new")]


async def test_one_payload_version_keeps_the_schedule_that_another_switches_off(variables):
    app = App()
    app.task("sync", payload_version="v2", every_s=600)(lambda: None)
    app.task("sync", payload_version="v1", every_s=None)(lambda: None)
    async with OrbitClient.from_environment(variables) as client:
        for _ in range(2):
            await declare_schedules(app, load_consume_settings(variables))
            assert (await client.get_schedule("sync")).task.payload_version == "v2"

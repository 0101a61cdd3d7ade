"""What a receiver checks, serves and logs from its start to its end."""

import asyncio
import signal
from contextlib import asynccontextmanager

import httpx
import pytest
from structlog.testing import capture_logs

from orbit.runtime.address import Address
from orbit.runtime.settings import SettingsError
from orbit.runtime.shutdown import Shutdown
from orbit.sdk import OrbitError
from receiver import Receiver, Router
from receiver.core.consume.run import consume
from receiver.core.settings import load_consume_settings
from tests.support.database.admin import sql
from tests.support.platform.nodes import Api, fresh_credentials
from tests.support.processes.waiting import DEADLINE_S, eventually, until
from tests.support.receiver.fixtures.process import (
    cancelled_task,
    deliveries,
    receiver_variables,
    subscribe,
    until_deliveries,
)
from tests.support.receiver.handlers import shop_handler
from tests.support.wire.front import front

ANY_PORT = Address("127.0.0.1", 0)
HANDLER = f"{shop_handler.__name__}:on_result"


class Running:
    """`consume` in the test's process, with its log."""

    def __init__(self, task, shutdown, lines):
        self.task, self.shutdown, self.lines = task, shutdown, lines

    def named(self, name):
        return [line for line in self.lines if line["event"] == name]

    async def logged(self, name):
        await until(lambda: self.named(name) or self.task.done())
        return self.named(name)[0]


@asynccontextmanager
async def running(variables, **options):
    shutdown, before = Shutdown(), asyncio.all_tasks()
    with capture_logs() as lines:
        task = asyncio.create_task(consume(load_consume_settings(variables), shutdown, **options))
        try:
            yield Running(task, shutdown, lines)
        finally:
            shutdown.drain.set()
            await asyncio.wait_for(task, DEADLINE_S)
    assert not [task for task in asyncio.all_tasks() - before if task.get_name().startswith("receiver")]


async def start_log(variables, handler=None):
    """Start and stop. Return the lines of the log by their names."""
    with capture_logs() as lines:
        async with Receiver(handler, variables=variables):
            pass
    return {line["event"]: line for line in lines}


async def test_the_log_has_the_start_the_drain_and_the_totals(variables):
    log = await start_log(variables)
    assert [name for name in log if name in {"consuming", "draining", "stopped"}] == [
        "consuming",
        "draining",
        "stopped",
    ]
    assert log["consuming"]["handler"] == "none"


async def test_the_start_names_the_handler(variables):
    assert (await start_log(variables, Router()))["consuming"]["handler"] == "Router"


async def test_a_signal_during_the_start_takes_no_delivery(variables, api, platform_dsn):
    await cancelled_task(api)
    async with running(variables) as receiver:
        receiver.shutdown.request(signal.SIGTERM)
    assert [line["event"] for line in receiver.lines] == ["stopped before any delivery was taken"]
    assert [row["epoch"] for row in await deliveries(platform_dsn, variables["ORBIT_SUBSCRIPTION_ID"])] == [0]


async def test_health_checks_and_the_page_are_served(variables):
    @asynccontextmanager
    async def page(*_):
        yield Address("127.0.0.1", 8123)

    async with running(variables, http=ANY_PORT, page=page) as receiver, httpx.AsyncClient(verify=False) as client:
        await receiver.logged("consuming")
        address = (await receiver.logged("monitoring"))["address"]
        await eventually(lambda: client.get(f"http://{address}/readyz"), lambda answer: answer.status_code == 200)
    assert receiver.named("page")[0]["url"] == "http://127.0.0.1:8123/"


async def test_retention_without_the_privilege_to_delete_refuses_the_start(variables):
    settings = load_consume_settings(variables | {"RECEIVER_RETENTION": "30d"})
    with pytest.raises(SettingsError, match="RECEIVER_RETENTION: cannot be applied"):
        await asyncio.wait_for(consume(settings, Shutdown(), applies_retention=True), DEADLINE_S)


async def test_an_account_with_few_connections_is_a_warning(variables, receiver):
    await receiver.sql("ALTER USER %s@'%%' WITH MAX_USER_CONNECTIONS 9", receiver.dsns.run.user)
    assert "this process can use up the connections of its account" in await start_log(variables)


@pytest.mark.with_features
async def test_the_outbox_is_left_to_the_first_application(
    variables, receiver, node, credentials, platform_dsn, tmp_path
):
    assert "outbox not relayed" not in await start_log(variables)
    same_queue = {name: credentials[name] for name in ("namespace", "environment", "queue")}
    other = await fresh_credentials(platform_dsn, **same_queue)
    async with Api(node.base_url, other) as api:
        subscription_id = await subscribe(api)
    theirs = receiver_variables(
        tmp_path, url=node.base_url, credentials=other, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    assert "outbox not relayed" in await start_log(theirs | {"RECEIVER_NAME": "search"})


async def test_the_start_says_which_results_are_leased(variables, api, platform_dsn):
    await cancelled_task(api)
    lease = "UPDATE deliveries SET state = 'LEASED', lease_until = UTC_TIMESTAMP() + INTERVAL 1 HOUR"
    await sql(platform_dsn, f"{lease} WHERE subscription_id = %s", variables["ORBIT_SUBSCRIPTION_ID"])
    assert (await start_log(variables))["results are leased"]["count"] == 1


@pytest.mark.parametrize(("status", "waits"), [(503, True), (404, False)])
async def test_the_start_only_waits_for_an_orbit_that_is_unavailable(variables, node, status, waits):
    answers = [status]

    async def refuse(_reader, writer):
        writer.write(f"HTTP/1.1 {answers.pop()} No\r\nContent-Type: text/html\r\nConnection: close\r\n\r\n".encode())
        writer.close()

    async with front(int(node.base_url.rpartition(":")[2]), instead=lambda: refuse if answers else None) as url:
        starting = asyncio.wait_for(start_log(variables | {"ORBIT_URL": url}), DEADLINE_S)
        if waits:
            assert {"Orbit is not available yet", "consuming"} <= (await starting).keys()
        else:
            with pytest.raises(OrbitError, match="404"):
                await starting


async def test_an_outage_pauses_the_receiver_until_the_database_works(
    variables, receiver, api, platform_dsn, monkeypatch
):
    monkeypatch.setattr("receiver.core.inbox.health.FIRST_PROBE_S", 0.02)
    monkeypatch.setattr("receiver.core.inbox.health.LONGEST_PROBE_S", 0.1)
    monkeypatch.setattr("receiver.core.inbox.health.IDLE_S", 0.05)
    subscription_id = variables["ORBIT_SUBSCRIPTION_ID"]
    async with running(variables) as process:
        await process.logged("consuming")
        await receiver.sql("RENAME TABLE receiver_inbox TO hidden")
        await process.logged("database refused")
        await cancelled_task(api)
        probes = len(process.named("database refused"))
        await until(lambda: len(process.named("database refused")) > probes + 1)
        await receiver.sql("RENAME TABLE hidden TO receiver_inbox")
        (row,) = await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["state"] == "ACKED")
    assert (row["epoch"], process.named("event unavailable")) == (1, [])


async def test_a_worker_applies_the_retention(variables, receiver, monkeypatch):
    async def run(_job, retention):
        applied.append(retention)
        await asyncio.Event().wait()

    applied = []
    monkeypatch.setattr("receiver.core.retention.retention.RetentionJob.run", run)
    async with running(variables, applies_retention=True):
        await until(lambda: applied)

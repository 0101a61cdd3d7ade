"""Running receivers keep Orbit's order, and say what results wait for."""

import signal
from contextlib import AsyncExitStack

import httpx
import pytest

from tests.support.database import admin
from tests.support.platform.deliveries import end_leases
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    deliveries,
    message,
    outcome,
    receiver_variables,
    subscribe,
)
from tests.support.receiver.handlers import parcel_handler

STATES = "packed", "shipped", "delivered"


class Depot:
    def __init__(self, receiver, api, platform_dsn, subscription_id, variables):
        self._receiver, self._api, self._variables = receiver, api, variables
        self.subscription = platform_dsn, subscription_id

    def process(self, *command, **variables):
        return ReceiverProcess(*command or ["consume"], variables=self._variables | variables)

    async def results(self, *keys, kind="parcel"):
        for verdict in await self._api.submit_many(*((key, self._api.task(handler=kind)) for key in keys)):
            await self._api.cancel(verdict["accepted"]["task"]["task_id"])

    async def parcels(self):
        return {row["name"]: row["states"].split() for row in await self._receiver.sql("SELECT * FROM parcels")}

    async def until_stored(self, count, **options):
        return await eventually(self.parcels, lambda parcels: sum(map(len, parcels.values())) == count, **options)


@pytest.fixture
async def depot(tmp_path, receiver, node, credentials, api, platform_dsn):
    await receiver.sql(parcel_handler.TABLE)
    subscription_id = await subscribe(api)
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin, subscription_id=subscription_id
    )
    variables["RECEIVER_HANDLER"] = f"{parcel_handler.__name__}:results"
    return Depot(receiver, api, platform_dsn, subscription_id, variables)


async def test_two_receivers_apply_a_backlog_in_order(depot):
    for parcel in range(60):
        await depot.results(*(f"{parcel}:{state}" for state in STATES))
    async with depot.process(), depot.process():
        assert await depot.until_stored(180) == {str(parcel): list(STATES) for parcel in range(60)}


async def test_a_row_that_the_application_locks_for_some_seconds_changes_no_order(depot, receiver):
    await depot.results("1:packed")
    async with depot.process() as process, admin.session(receiver.dsns.admin) as application:
        await depot.until_stored(1)
        await application.sql("BEGIN")
        await application.sql("SELECT * FROM parcels FOR UPDATE")
        await depot.results("1:shipped", "1:delivered")
        await process.logged(lambda line: line.get("errno") == 1205)
        await application.sql("COMMIT")
        assert await depot.until_stored(3) == {"1": list(STATES)}


@pytest.mark.long
async def test_blocked_results_with_a_name_keep_their_order_while_others_go_on(depot, receiver):
    parcels = range(10)
    await depot.results(*(f"{parcel}:packed" for parcel in parcels), kind="named")
    async with depot.process() as process, admin.session(receiver.dsns.admin) as application:
        await depot.until_stored(10)
        await application.sql("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        await application.sql("BEGIN")
        await application.sql("SELECT * FROM parcels FOR UPDATE")
        await depot.results(*(f"{parcel}:{state}" for parcel in parcels for state in STATES[1:]), kind="named")
        await depot.results("other:packed", kind="named")
        await depot.until_stored(11)
        await process.logged(lambda line: line.get("errno") == 1205 and line["tries"] == 3, within_s=90)
        await application.sql("COMMIT")
        assert await depot.until_stored(31) == {"other": ["packed"]} | {str(one): list(STATES) for one in parcels}
    assert not any(map(message("event postponed"), process.log))


async def test_a_receiver_that_lacks_a_type_hands_over_in_order(depot, receiver):
    await depot.results("0:packed")
    async with depot.process() as old, AsyncExitStack() as stack:
        await depot.until_stored(1)
        async with receiver.locked_turn():
            await depot.results("0:shipped")
            await receiver.until_waiting(1)  # so the old one stays active
            for parcel in range(1, 5):
                await depot.results(f"{parcel}:packed", kind="new")
                await depot.results(f"{parcel}:shipped")
            new = await stack.enter_async_context(depot.process(FURTHER_TYPES="new"))
            await new.logged(message("consuming"))
        assert await depot.until_stored(10) == {str(parcel): ["packed", "shipped"] for parcel in range(5)}
    assert not any(map(outcome("handler_failed"), old.log))


@pytest.mark.long
async def test_a_type_that_nobody_knows_steps_aside(depot):
    await depot.results("1:lost", "2:lost", kind="unknown")
    await depot.results("1:packed")
    async with depot.process() as process:
        assert await depot.until_stored(1) == {"1": ["packed"]}
        await process.logged(outcome("handler_failed"), count=2)


@pytest.mark.long
async def test_whoever_takes_over_ends_the_query_of_a_killed_receiver(depot, receiver):
    async def endless_queries():
        return await receiver.sql(
            "SELECT ID FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND INFO LIKE 'SELECT BENCHMARK%%'"
        )

    await depot.results("1:packed", kind="query")
    await depot.results("1:shipped")
    try:
        async with depot.process(ENDLESS="1") as killed:
            await eventually(endless_queries)
            killed.send(signal.SIGKILL)
        async with depot.process() as successor:
            await successor.logged(message("consuming"))
            await end_leases(*depot.subscription)
            assert await depot.until_stored(2) == {"1": ["packed", "shipped"]}
            await successor.logged(message("session of a lost call ended"))
        assert await endless_queries() == []
    finally:
        for row in await endless_queries():
            await receiver.sql("KILL %s", row["ID"])


@pytest.mark.long
async def test_a_frozen_receiver_does_not_get_its_results_again(depot, receiver):
    async with depot.process() as frozen:
        await frozen.logged(message("consuming"))
        async with receiver.locked_turn():
            await depot.results("1:packed", "1:shipped")
            await receiver.until_waiting(1)
            frozen.send(signal.SIGSTOP)
        try:
            async with depot.process() as successor:
                await successor.logged(message("consuming"))
                assert await depot.until_stored(2, within_s=90) == {"1": ["packed", "shipped"]}
        finally:
            frozen.send(signal.SIGCONT)
    assert [row["attempts"] for row in await deliveries(*depot.subscription)] == [2, 2]


@pytest.mark.long
async def test_a_call_that_a_stop_cuts_off_is_free_for_the_next_receiver_at_once(depot):
    await depot.results("1:packed", kind="slow")
    async with depot.process(SLOW_S="300", RECEIVER_CALL_TIMEOUT="600") as process:
        await eventually(lambda: deliveries(*depot.subscription), lambda rows: rows[0]["state"] == "LEASED")
        process.send(signal.SIGTERM)
        await process.ended()
    assert [(row["state"], row["attempts"]) for row in await deliveries(*depot.subscription)] == [("PENDING", 0)]


async def test_a_slow_type_is_named_in_the_log_in_a_metric_and_by_status(depot):
    await depot.results(*(f"{parcel}:packed" for parcel in range(100)), kind="slow")
    line = f"{parcel_handler.__file__}:{parcel_handler.track_slowly.__code__.co_firstlineno}"
    async with (
        depot.process(SLOW_S="0.6", RECEIVER_HTTP="127.0.0.1:0") as process,
        httpx.AsyncClient(timeout=30) as web,
    ):
        (late,) = await process.logged(message("results are late"))
        assert f"slow at {line}" in late["reason"]
        (monitoring,) = await process.logged(message("monitoring"))
        metrics = await web.get(f"http://{monitoring['address']}/metrics")
        assert f'receiver_lag_seconds{{line="{line}",task_type="slow"}}' in metrics.text

        async def status():
            async with depot.process("status", "--json") as command:
                return await command.ended()

        code, _ = await eventually(status, lambda ended: f"slow at {line}" in ended[1])
    assert code == 0


@pytest.mark.parametrize("seconds", [7, pytest.param(45, marks=pytest.mark.long)])
async def test_a_call_may_take_as_long_as_the_user_allows(depot, seconds):
    """The longer call outlasts a lease, and so does the result that waits behind it."""
    await depot.results("1:packed", kind="slow")
    await depot.results("1:shipped")
    async with depot.process(SLOW_S=str(seconds), RECEIVER_CALL_TIMEOUT="60") as process:
        assert await depot.until_stored(2, within_s=90) == {"1": ["packed", "shipped"]}
        assert [line for line in process.log if line["level"] == "error"] == []
    assert [(row["attempts"], row["epoch"]) for row in await deliveries(*depot.subscription)] == [(1, 1)] * 2


@pytest.mark.long
async def test_the_read_lock_of_a_dump_never_waits_for_a_backlog(depot, receiver):
    """While it waited, so would every write of the application."""
    await depot.results(*(f"{parcel}:packed" for parcel in range(100)), kind="slow")
    async with depot.process(SLOW_S="0.05"), admin.session(receiver.dsns.admin) as dump:
        await dump.sql("SET lock_wait_timeout = 1")
        for count in range(1, 40, 4):
            await eventually(depot.parcels, lambda parcels, count=count: len(parcels) >= count)
            await dump.sql("FLUSH TABLES WITH READ LOCK")
            await dump.sql("UNLOCK TABLES")

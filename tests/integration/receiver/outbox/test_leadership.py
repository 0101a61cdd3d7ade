"""One relay of a queue leads. The others stand by, and take over from one that cannot do its work."""
# ruff: noqa: F811 - fixtures

import asyncio
import signal
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest

from receiver.outbox import dispatch
from receiver.outbox.relay import MAX_CONCURRENT_BATCHES, Relay
from tests.support.database import admin
from tests.support.database.reused import install
from tests.support.database.servers import new_receiver
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.database import ReceiverDatabase
from tests.support.receiver.fixtures.outbox_application import Application
from tests.support.receiver.fixtures.process import ReceiverProcess, message
from tests.support.receiver.fixtures.relays import Gate, gate, leader, locks, written_elsewhere  # noqa: F401

pytestmark = pytest.mark.usefixtures("written_elsewhere")

QUERIES_OF_SESSION = """
    SELECT count_star AS queries FROM performance_schema.events_statements_summary_by_thread_by_event_name
    JOIN performance_schema.threads USING (thread_id)
    WHERE processlist_id = %s AND event_name = 'statement/sql/select'
"""


@pytest.fixture
def patient(monkeypatch):
    """No relay takes rows from a leader, however slow the machine is."""
    monkeypatch.setattr(dispatch, "STANDBY_PAUSE_S", 3600)


async def one_leads_and_sends_each_row_once(application, node, gate):
    async with Gate(node) as other_gate, application.receiver(ORBIT_URL=gate.url):
        await leader(application)
        async with application.receiver(ORBIT_URL=other_gate.url), application.receiver(ORBIT_URL=other_gate.url):
            await leader(application, followers=2)
            keys = [f"order-{number}" for number in range(10)]
            for key in keys:
                await application.commit(key)
            await application.all_submitted()
    assert (sorted(gate.sent), other_gate.sent) == (keys, [])


@pytest.mark.usefixtures("patient")
async def test_while_one_relay_leads_each_row_is_sent_once(application, node, gate):
    await one_leads_and_sends_each_row_once(application, node, gate)


@pytest.mark.long
@pytest.mark.usefixtures("patient")
async def test_a_relay_also_leads_without_gtids(own_mysql, platform_dsn, credentials, variables, node, gate):
    dsns = await new_receiver(own_mysql)
    await asyncio.to_thread(install, dsns)
    if await admin.sql(dsns.admin, "SELECT @@GLOBAL.gtid_mode") == [("ON",)]:
        for mode in ("ON_PERMISSIVE", "OFF_PERMISSIVE", "OFF"):
            await admin.sql(dsns.admin, "SET GLOBAL gtid_mode = %s", mode)
    variables = variables | {"ORBIT_RECEIVER_DSN": dsns.run.render()}
    async with AsyncExitStack() as stack:
        application = Application(ReceiverDatabase(dsns, stack), platform_dsn, credentials, variables)
        await one_leads_and_sends_each_row_once(application, node, gate)


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("trouble", [pytest.param("Orbit is away", marks=pytest.mark.long), "its worker is full"])
async def test_a_leader_that_cannot_have_a_task_started_passes_the_lead_on(application, gate, monkeypatch, trouble):
    async def away(_):
        return 503

    async def run_with_full_worker(relay):
        relay.use_worker(SimpleNamespace(free=0, has_backlog=False, leaves_to_others=lambda _: False))
        await run(relay)

    async def run_after_first_row(relay):
        # A leader passes the lead on before it claims its rows, so its successor could get to the first one sooner.
        await until(lambda: gate.sent)
        await run(relay)

    async def commit_and_look():
        keys.append(f"order-{len(keys):04}")
        await application.commit(keys[-1])
        await until(lambda: gate.sent)
        return await locks(application)

    run, keys = Relay.run, []
    async with AsyncExitStack() as stack:
        with monkeypatch.context() as patch:
            if trouble == "Orbit is away":
                gate.judge = away
            else:
                patch.setattr(Relay, "run", run_with_full_worker)
            await stack.enter_async_context(application.receiver(ORBIT_URL=gate.url))
            first = await leader(application)
        monkeypatch.setattr(Relay, "run", run_after_first_row)
        await stack.enter_async_context(application.receiver())
        await leader(application, followers=1)
        await eventually(commit_and_look, lambda found: found and found != [first])
        await application.all_submitted()
    assert (await application.tasks(), gate.sent[0]) == (keys, keys[0])


@pytest.mark.long
@pytest.mark.parametrize("fault", [signal.SIGSTOP, signal.SIGKILL, signal.SIGTERM], ids=lambda one: one.name)
async def test_a_leader_that_is_frozen_killed_or_stopped_is_replaced(application, gate, fault):
    async with ReceiverProcess("consume", variables=application.variables) as process:
        first = await leader(application)
        async with application.receiver(ORBIT_URL=gate.url):
            await leader(application, followers=1)
            process.send(fault)
            await application.commit("meanwhile")
            await application.all_submitted()
            await leader(application, other_than=first)
            if fault == signal.SIGSTOP:
                process.send(signal.SIGCONT)
                await leader(application, followers=1)
            await application.commit("later")
            await application.all_submitted()
    assert (await application.tasks(), "later" in gate.sent) == (["later", "meanwhile"], True)


@pytest.mark.long
async def test_no_row_waits_for_a_leader_that_keeps_the_lock_and_does_nothing(application, receiver):
    async with application.receiver():
        name = (await leader(application))["name"]
    async with admin.session(receiver.dsns.admin) as session:
        assert await session.sql("SELECT GET_LOCK(%s, 30)", name) == [(1,)]
        async with application.receiver():
            await leader(application, followers=1)
            await application.commit("one")
            await application.all_submitted()


@pytest.mark.long
async def test_a_leader_whose_connection_is_killed_is_replaced(application):
    async with application.receiver(), application.receiver():
        first = await leader(application, followers=1)
        await application.sql("KILL %s", first["session"])
        await leader(application, other_than=first)
        await application.commit("one")
        await application.all_submitted()
    assert await application.tasks() == ["one"]


async def commit_and_wait_for_a_query(application, session):
    """Count the session's queries, because its wait is too short to be seen if anybody has committed before it."""

    async def count():
        rows = await application.sql(QUERIES_OF_SESSION, session)
        assert rows, "the server has ended the session"
        return rows[0]["queries"]

    before = await count()
    await application.sql("UPDATE receiver_outbox SET trace = UUID()")
    await eventually(count, lambda now: now > before)


@pytest.mark.long
async def test_a_leader_that_gets_to_no_pause_keeps_its_session(application, gate):
    async def hold(_):
        await goes_on.wait()

    if await application.sql("SELECT 1 FROM DUAL WHERE @@GLOBAL.gtid_mode <> 'ON'"):
        pytest.skip("this server has no GTIDs")
    goes_on, gate.judge = asyncio.Event(), hold
    async with application.receiver(ORBIT_URL=gate.url):
        first = await leader(application)
        for number in range(MAX_CONCURRENT_BATCHES):
            await application.commit(f"held-{number}")
            await until(lambda: len(gate.sent) > number)  # noqa: B023 - it is called at once
        for _ in range(2):  # the first of these commits may still end a pause
            await commit_and_wait_for_a_query(application, first["session"])
        assert await leader(application) == first
        goes_on.set()
        await application.all_submitted()


@pytest.mark.long
async def test_with_few_connections_no_relay_leads(application):
    variables = application.variables | {"RECEIVER_MAX_CONNECTIONS": "8"}
    async with ReceiverProcess("consume", variables=variables) as process:
        await process.logged(message("relay polls"))
        await application.commit("one")
        await application.all_submitted()
        assert await locks(application) == []

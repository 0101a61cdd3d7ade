"""A subscription's results reach only its own receiver: the same name and database, with its handler."""

import asyncio
import signal
from contextlib import asynccontextmanager, closing, suppress

import pymysql
import pytest

from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.sdk import OrbitClient
from receiver import BindingRefused, Receiver
from receiver.cli.commands.doctor import diagnose
from receiver.core.records.schema import SHAPES, metadata
from receiver.core.settings import load_consume_settings
from receiver.core.setup.binding import REBIND_ADVICE, bind
from receiver.core.setup.install import init
from tests.support.database import admin
from tests.support.receiver.fixtures.database import PATIENT
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    outcome,
    until_deliveries,
)
from tests.support.receiver.handlers.shop_handler import TABLE, on_result
from toxiproxy import CutBeforeCommit, DropCommitOk, End, MySQLProxy

HANDLER = {"RECEIVER_HANDLER": "tests.support.receiver.handlers.shop_handler:on_result"}
NAME = {"RECEIVER_NAME": "shop"}


@pytest.fixture
async def staging(other_dsns):
    await init(other_dsns.init)
    return other_dsns


async def start(variables, handler=None, **given):
    async with Receiver(handler, variables=variables, **given) as started:
        assert started.running


@pytest.mark.long
async def test_after_a_kill_a_wrong_start_takes_nothing_and_each_order_gets_one_result(
    ran, variables, receiver, staging, api, platform_dsn
):
    await receiver.sql(TABLE)
    right, subscription_id = variables | NAME | HANDLER, variables["ORBIT_SUBSCRIPTION_ID"]
    async with ReceiverProcess("consume", variables=right) as process:
        await cancelled_task(api)
        await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["state"] == "ACKED")
        await api.http.post(f"/v1/subscriptions/{subscription_id}/pause")
        process.send(signal.SIGKILL)
    await api.http.post(f"/v1/subscriptions/{subscription_id}/resume")
    elsewhere = right | {"ORBIT_RECEIVER_DSN": staging.run.render()}
    wrong = {"RECEIVER_NAME": variables | HANDLER, "RECEIVER_HANDLER": variables | NAME, "another database": elsewhere}
    for reason, settings in wrong.items():
        commands = ("consume", "doctor", "quarantine retry --all", "replay --missing")
        for answer in await ran(*commands, variables=settings):
            assert (answer.code, reason in f"{answer.out}{answer.said}") == (1, True), answer
        await cancelled_task(api)
    await admin.sql(staging.admin, f"DROP TABLE {', '.join(metadata.tables.keys() - SHAPES.keys())}")
    with pytest.raises(BindingRefused, match="another database"):
        await start(variables | NAME, dsn=staging.run.render())
    assert [row["attempts"] for row in await deliveries(platform_dsn, subscription_id)] == [1, 0, 0, 0]

    async def renamed(transaction, event):
        await on_result(transaction, event)

    async with Receiver(renamed, variables=right):
        await until_deliveries(platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"})
    assert await receiver.sql("SELECT results FROM orders") == [{"results": 1}] * 4


@pytest.mark.long
async def test_dumps_need_no_command_and_do_not_forget_the_handler(variables, receiver):
    await start(variables)
    await start(variables | HANDLER)
    await receiver.sql("DELETE FROM receiver_state")
    with pytest.raises(BindingRefused, match="RECEIVER_HANDLER"):
        await start(variables)
    await start(variables | HANDLER)


async def test_one_command_changes_the_binding(ran, variables, staging):
    await start(variables | HANDLER)
    demo, *others = await ran("demo", "doctor", "bind", "doctor", variables=variables)
    assert (demo.code, "uses a handler" in demo.said[-1]) == (1, True)
    assert [answer.code for answer in others] == [1, 0, 0]
    moved = variables | NAME | {"ORBIT_RECEIVER_DSN": staging.run.render()}
    await ran("bind", variables=moved)
    await start(moved)
    with pytest.raises(BindingRefused):
        await start(variables)


async def test_doctor_keeps_the_whole_advice_apart_from_the_reason(variables):
    await start(variables)
    with pytest.raises(BindingRefused) as refused:
        await start(variables | NAME)
    (check,) = [one async for one in diagnose(variables | NAME) if one.check == "binding"]
    assert (check.detail, check.advice) == (refused.value.reason, REBIND_ADVICE)
    assert str(refused.value) == f"{check.detail}; {check.advice}"


async def test_of_receivers_that_all_saw_a_free_subscription_one_database_wins(variables, receiver, staging):
    settings = load_consume_settings(variables)
    lanes = [Lane(dsn) for dsn in (receiver.dsns.run, staging.run) * 2]
    async with OrbitClient(settings.url, settings.credentials) as client:
        free = await client.get_subscription(settings.subscription_id)
        ends = await asyncio.gather(*(bind(client, lane, settings, free) for lane in lanes), return_exceptions=True)
        await asyncio.gather(*(lane.close() for lane in lanes))
        bound = (await client.get_subscription(settings.subscription_id)).binding
    assert [None if isinstance(end, BindingRefused) else end for end in ends] in ([bound, None] * 2, [None, bound] * 2)


@pytest.mark.parametrize("fault", [DropCommitOk(End.FIN), CutBeforeCommit(End.RST)])
async def test_a_lost_commit_leaves_one_id_on_both_sides(variables, receiver, api, fault):
    # With the sender on record, the first COMMIT is that of the id.
    await receiver.sql(
        "INSERT INTO receiver_state VALUES ('', %s, 'outbox_senders', JSON_OBJECT('task-result-view', %s), NOW())",
        api.queue_id,
        variables["ORBIT_SUBSCRIPTION_ID"],
    )
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        armed = proxy.arm(fault)
        await start(variables, dsn=receiver.dsns.run.with_host("127.0.0.1", proxy.port).render())
        assert armed.fired
    bound = (await api.http.get(f"/v1/subscriptions/{variables['ORBIT_SUBSCRIPTION_ID']}")).json()["binding"]
    assert list(await receiver.sql("SELECT value FROM receiver_state WHERE name = 'database_id'")) == [
        {"value": bound["database_id"]}
    ]


@pytest.mark.long
async def test_a_start_waits_for_a_first_binding_whose_commit_hangs(variables, receiver, api):
    async with admin.session(receiver.dsns.admin) as first:
        await first.sql("BEGIN")
        row = (*load_consume_settings(variables).scope.values(), "a" * 32)
        await first.sql("INSERT INTO receiver_state VALUES (%s, %s, 'database_id', %s, NOW())", *row)
        async with ReceiverProcess("consume", variables=variables) as process:
            await process.logged(lambda line: line.get("errno") == 1205)
            await first.sql("COMMIT")
            await process.logged(message("consuming"))
    bound = (await api.http.get(f"/v1/subscriptions/{variables['ORBIT_SUBSCRIPTION_ID']}")).json()["binding"]
    assert bound["database_id"] == "a" * 32


@pytest.mark.long
async def test_a_running_receiver_pauses_while_it_reaches_another_database(variables, receiver, api):
    swap = "UPDATE receiver_state SET value = REVERSE(value) WHERE name = 'database_id'"
    async with ReceiverProcess("consume", variables=variables) as process:
        await process.logged(message("consuming"))
        await receiver.sql(swap)
        sessions = "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = %s"
        for row in await receiver.sql(sessions, receiver.dsns.run.user):
            with suppress(pymysql.OperationalError):  # the session has ended meanwhile
                await receiver.sql("KILL %s", row["ID"])
        await cancelled_task(api)
        await process.logged(lambda line: "probes" in line and "is bound" in str(line.get("reason")))
        assert not await receiver.sql("SELECT 1 FROM receiver_inbox")
        await receiver.sql(swap)
        await process.logged(outcome("applied"))


@asynccontextmanager
async def proxy_with_one_404(url, path_end):
    """Yield the URL of a proxy that answers the first request for such a path by itself, and the list of those."""
    refused = []

    async def forward(reader, writer, back=None):
        with suppress(OSError), closing(writer):
            while data := await reader.read(65_536):
                if back and not refused and f"{path_end} HTTP/".encode() in data:
                    refused.append(path_end)
                    back.write(b"HTTP/1.1 404 Not Found\r\nContent-Type: text/html\r\nContent-Length: 0\r\n\r\n")
                    return
                writer.write(data)

    async def serve(reader, writer):
        from_node, to_node = await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2]))
        await asyncio.gather(forward(reader, to_node, writer), forward(from_node, writer))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", refused


@pytest.mark.parametrize(("command", "path_end"), [("consume", "/bind"), ("bind", "bind"), ("bind", "/permissions")])
async def test_a_proxys_404_never_leaves_a_receiver_unbound(ran, variables, staging, api, command, path_end):
    async with proxy_with_one_404(variables["ORBIT_URL"], path_end) as (url, refused):
        (answer,) = await ran(command, variables=variables | {"ORBIT_URL": url})
        assert (refused, answer.code, "404" in answer.said[-1]) == ([path_end], 1, True)
        await start(variables | {"ORBIT_URL": url})
    with pytest.raises(BindingRefused, match="another database"):
        await start(variables, dsn=staging.run.render())


async def test_a_new_connection_is_checked_once_and_then_used(receiver):
    checked = []

    async def session(transaction):
        return await transaction.fetch(Statement("SELECT CONNECTION_ID()"))

    async def admit(transaction):
        checked.append(await session(transaction))

    lanes = LanePool(receiver.dsns.run, 1, PATIENT, name="test", hosts=Hosts(receiver.dsns.run.hosts, admit=admit))
    try:
        assert [await lanes.read(session, budget_s=30) for _ in range(2)] == checked * 2
    finally:
        await lanes.close()


async def test_a_replay_under_a_forgotten_or_changed_name_doubles_nothing(ran, variables, receiver, api, platform_dsn):
    await receiver.sql(TABLE)
    subscription_id = variables["ORBIT_SUBSCRIPTION_ID"]
    await cancelled_task(api)
    async with Receiver(variables=variables | NAME | HANDLER):
        await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["state"] == "ACKED")
    renamed = await ran("bind", "replay --missing", variables=variables | HANDLER | {"RECEIVER_NAME": "store"})
    assert [answer.code for answer in renamed] == [0, 0]

    await admin.sql(platform_dsn, "UPDATE subscriptions SET binding = NULL WHERE subscription_id = %s", subscription_id)
    (forgotten,) = await ran("replay --missing", variables=variables | HANDLER)
    assert (forgotten.code, "RECEIVER_NAME" in forgotten.said[-1]) == (1, True)
    assert await receiver.sql("SELECT results FROM orders") == [{"results": 1}]

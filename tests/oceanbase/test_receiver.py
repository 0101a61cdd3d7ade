"""What only holds on seekdb. `nox -s oceanbase` runs this file."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from dataclasses import replace
from datetime import timedelta

import pymysql
import pytest

from orbit.mysql.checks import server as checks
from orbit.mysql.connection.session import for_server
from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.mysql.transaction import Transaction
from orbit.server.run.startup import check_server_of
from receiver.core.handler.call import Handler
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.records import event_sql, view_sql
from receiver.core.records.migrate import migrate
from receiver.core.records.schema import ddl
from receiver.core.repair.reprocess.index import SubjectIndex
from receiver.core.repair.reprocess.run import ReprocessRun
from receiver.core.restore.fence import Fence
from receiver.core.retention.prune import Pruner
from receiver.core.settings import load_consume_settings
from receiver.core.setup.admission import Refusal
from receiver.core.setup.startup import DatabaseRefused, check_at_start
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import variables_without_orbit
from tests.support.wire.events import QUEUE, an_event, an_id

pytestmark = pytest.mark.oceanbase

RULE = "enable_early_lock_release"
SCOPE = {"consumer_name": NAME, "queue_id": QUEUE}


async def test_the_platform_starts_only_where_named_locks_work(receiver, monkeypatch):
    await check_server_of(receiver.dsns.run)
    # This gets error 1235, as a named lock does through a proxy that cannot keep it.
    monkeypatch.setattr(checks, "_TRY_NAMED_LOCKS", Statement("CREATE TABLE t (a INT, b INT DEFAULT (a))"))
    with pytest.raises(NotCommitted, match="client_session_id_version"):
        await check_server_of(receiver.dsns.admin)
    await check_at_start(receiver.lane())


async def test_the_growing_tables_have_partitions_and_a_page_sorts_nothing(receiver):
    partitioned = await receiver.sql(
        "SELECT DISTINCT TABLE_NAME AS name FROM information_schema.PARTITIONS"
        " WHERE TABLE_SCHEMA = DATABASE() AND PARTITION_METHOD = 'KEY' ORDER BY 1"
    )
    assert [row["name"] for row in partitioned] == ["receiver_inbox", "receiver_task_views"]
    values = SCOPE | {"after": "", "most": 10, "large": 10, "count": 10}
    for page in (event_sql.SMALL_PAGE, event_sql.NEWEST, view_sql.PAGE):
        explain = Statement("EXPLAIN " + page.text, page.names, {name: values[name] for name in page.names})
        plan = str(await receiver.lane().read(lambda tx, explain=explain: tx.fetch(explain), budget_s=30))
        assert "RANGE SCAN" in plan
        assert "SORT" not in plan


async def test_the_tables_of_earlier_releases_work_without_partitions(receiver):
    await receiver.sql("DROP TABLE receiver_inbox, receiver_task_views")
    for sql in ddl():
        await receiver.sql(for_server(sql, "OceanBase"))
    await check_at_start(receiver.lane())
    assert await migrate(receiver.dsns.admin) == []
    assert [(await receiver.store().apply(an_event(1))).duplicate for _ in range(2)] == [False, True]


async def test_a_named_lock_ends_with_its_program(receiver):
    await receiver.store().apply(an_event(1))
    for _ in range(2):
        assert await migrate(receiver.dsns.admin) == []
        async with Pruner(receiver.dsns.admin, **SCOPE) as pruner:
            later = await pruner.cutoff(timedelta(days=-1), None)
            assert (await pruner.prune_tasks(later, dry_run=True)).events == 1


@pytest.mark.parametrize("noticed", [False, True])
async def test_a_transaction_that_the_server_has_ended_is_not_taken_for_committed(receiver, noticed):
    async def work(tx):
        await tx.execute(Statement("SET ob_trx_timeout = 1000000"))
        await tx.execute(Statement("INSERT INTO receiver_state VALUES ('a', 'b', 'c', 'd', NOW())"))
        # The server frees the row when it rolls back.
        await eventually(is_free, bool)
        if noticed:
            with suppress(pymysql.MySQLError):
                await tx.run_as_application(b"SELECT * FROM receiver_state")

    async def is_free():
        with suppress(pymysql.MySQLError):
            await receiver.sql("INSERT /*+ QUERY_TIMEOUT(200000) */ INTO receiver_state VALUES ('a', 'b', 'c', '', 0)")
            return True
        return False

    with pytest.raises(NotCommitted if noticed else CommitUnconfirmed) as caught:
        await receiver.lane().run(work, budget_s=60)
    assert caught.value.errno in {4012, 6002}
    assert [row["value"] for row in await receiver.sql("SELECT value FROM receiver_state")] == [""]


async def test_a_timeout_of_the_server_is_an_outage_and_no_failure_of_the_handler(receiver):
    async def handler(tx, _):
        await tx.fetch("SELECT /*+ QUERY_TIMEOUT(50000) */ COUNT(*) FROM TABLE(GENERATOR(10000000000))")

    with pytest.raises(NotCommitted) as caught:
        await UncheckedStore(receiver.lane(), **SCOPE, on_result=Handler(handler)).apply(an_event(1), budget_s=60)
    assert (caught.value.errno, caught.value.kind) == (4012, Kind.RECONNECT)


async def test_a_slow_statement_is_the_handlers_failure_also_if_another_server_answers(receiver, monkeypatch):
    statements = ["SELECT 1", "SELECT SLEEP(600)"]
    asked = []

    async def handler(tx, _):
        await tx.fetch(statements.pop())

    async def identity(tx):
        asked.append(tx.connection_id)
        return tx.connection_id, f"server {len(asked)}"

    monkeypatch.setattr(Transaction, "identity", identity)
    async with LanePool(receiver.dsns.run, 2, name="test") as lanes:
        store = UncheckedStore(lanes, **SCOPE, on_result=Handler(handler))
        with pytest.raises(HandlerFailed):
            await store.apply(an_event(1), budget_s=7)
        assert len(set(asked)) == 2
        # Nothing was killed, but its row is free.
        assert (await store.apply(an_event(1), budget_s=60)).applied


async def test_the_fence_pauses_for_a_dump_and_goes_on_after_a_start(receiver):
    settings = replace(load_consume_settings(variables_without_orbit(receiver.dsns.run)), handler=print)
    lower = "UPDATE 0_receiver_fence SET raised_at = raised_at - INTERVAL 1 {} WHERE consumer_name <> ''"
    running, starting = Fence(settings.scope), Fence(settings.scope)
    async with LanePool(receiver.dsns.run, 2, name="test") as lanes:
        await running.resume(lanes)
        await running.advance(lanes)
        await lanes.read(running.check_server, budget_s=30)
        await lanes.read(running.check, budget_s=30)
        await receiver.sql(lower.format("HOUR"))
        with pytest.raises(Refusal):
            await lanes.read(running.check, budget_s=30)
        # The row is not marked as paused yet, so only the order of the readings tells this start from the first.
        await starting.resume(lanes)
        await running.advance(lanes)
        assert not running.went_back
        # A dump also brings back the note of a start, which must not end the pause.
        await receiver.sql(lower.format("MICROSECOND"))
        for _ in range(2):
            with pytest.raises(Refusal):
                await running.advance(lanes)
    ((note,),) = (row.values() for row in await receiver.sql("SELECT value FROM receiver_state WHERE name = 'resumed'"))
    ((uuid,),) = (row.values() for row in await receiver.sql("SELECT @@server_uuid"))
    assert uuid not in note


async def test_reprocessing_finds_an_event_that_was_uncommitted_when_it_began(receiver):
    inserted, release = asyncio.Event(), asyncio.Event()

    async def held(_tx, _event):
        inserted.set()
        await release.wait()

    async def nothing(_tx, _event):
        pass

    await receiver.store().apply(an_event(1))
    late = an_event(2, task_id=an_id(2))
    storing = asyncio.create_task(
        UncheckedStore(receiver.lane(), **SCOPE, on_result=Handler(held)).apply(late, budget_s=60)
    )
    await asyncio.wait_for(inserted.wait(), 30)
    with closing(SubjectIndex()) as index:
        run = ReprocessRun(receiver.lane(), index, SCOPE, "test", Handler(nothing))
        await run.read_inbox(await run.begin(), lambda _: None)
        await run.step()
        assert index.unknown([late.event_id]), "a locking read has waited for the INSERT, as in MySQL"
        release.set()
        await storing
        await run.step()
        assert not index.unknown([late.event_id])


async def test_a_migration_adds_its_table(receiver):
    await receiver.sql("DROP TABLE receiver_state")
    assert [step.version for step in await migrate(receiver.dsns.admin)] == [3]


async def test_early_lock_release_is_refused_unless_it_is_waived(receiver, monkeypatch, caplog):
    async def switch(value: str) -> None:
        await receiver.sql(f"ALTER SYSTEM SET {RULE} = '{value}'")
        await eventually(lambda: receiver.sql(f"SHOW PARAMETERS LIKE '{RULE}'"), lambda rows: rows[0]["value"] == value)

    await switch("True")
    try:
        with pytest.raises(DatabaseRefused, match=f"ALTER SYSTEM SET {RULE}"):
            await check_at_start(receiver.lane())
        monkeypatch.setenv("ORBIT_MYSQL_WAIVE", RULE)
        await check_at_start(receiver.lane())
        assert RULE in caplog.text
    finally:
        await switch("False")

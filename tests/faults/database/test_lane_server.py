"""A server of the tests' own that freezes, dies, refuses to commit, stops taking writes or has wrong settings."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from orbit.mysql.checks.server import Requirements, judge, read_facts
from orbit.mysql.dsn import SSLMode, SSLOptions
from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage
from orbit.mysql.lane import CommitOutcome
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.sandbox import mysql_server
from tests.support.database import admin
from tests.support.database.lanes import (
    BUDGET_S,
    COUNT,
    INSERT,
    PATIENCE_S,
    PATIENT,
    Gate,
    LaneDatabase,
    closing,
    inserting,
    lane_database,
    settled,
    stuck,
)
from tests.support.database.servers import in_thread
from tests.support.database.stalls import standing_commits, waiting_for_a_replica
from tests.support.processes.waiting import eventually, until
from tests.support.timeouts import time_out

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.sandbox import MySQLServer
    from orbit.sandbox.mysql.server import Control

Settings = Callable[[str, Any], Awaitable[None]]


@pytest.fixture(scope="module")
def server() -> Iterator[MySQLServer]:
    """One server for the tests of this file; each leaves it as it was."""
    with mysql_server(os.environ, own=True) as own:
        yield own


@pytest.fixture
def control(server: MySQLServer) -> Control:
    assert server.control is not None
    return server.control


@pytest.fixture
async def lane_db(server: MySQLServer) -> AsyncIterator[LaneDatabase]:
    async with lane_database(server) as made:
        yield made


@pytest.fixture
async def settings(server: MySQLServer) -> AsyncIterator[Settings]:
    """SET GLOBAL, undone afterwards in the opposite order."""
    before: list[tuple[str, Any]] = []
    async with admin.session(server.admin) as session:

        async def change(variable: str, value: Any) -> None:
            ((old,),) = await session.sql(f"SELECT @@GLOBAL.{variable}")
            before.append((variable, old))
            await session.sql(f"SET GLOBAL {variable} = %s", value)

        yield change
        for variable, value in reversed(before):
            await session.sql(f"SET GLOBAL {variable} = %s", value)


async def _stop_writes(settings: Settings) -> None:
    # super_read_only alone would switch read_only on with it, and leave it on when it is undone.
    await settings("read_only", 1)
    await settings("super_read_only", 1)


@pytest.mark.long
async def test_a_frozen_server_holds_no_call_beyond_its_deadline(lane_db: LaneDatabase, control: Control) -> None:
    lane, fresh = lane_db.lane(), lane_db.lane()
    await lane.open()
    control.pause()
    try:
        async with stuck(PATIENT.statement_s):
            with pytest.raises(NotCommitted, match="no answer in time") as working:
                await lane.run(inserting("a"), budget_s=BUDGET_S)
        async with stuck(PATIENT.connect_s):
            with pytest.raises(NotCommitted, match="no answer in time") as opening:
                await fresh.run(inserting("b"), budget_s=BUDGET_S)
    finally:
        control.resume()
    assert (working.value.kind, working.value.stage) == (Kind.RECONNECT, Stage.WORKING)
    assert (opening.value.kind, opening.value.stage) == (Kind.RECONNECT, Stage.OPENING)
    await lane.run(inserting("c"), budget_s=BUDGET_S)
    await fresh.run(inserting("d"), budget_s=BUDGET_S)
    assert {"c", "d"} <= set(await lane_db.ids())


async def test_a_commit_to_a_frozen_server_is_done_when_it_wakes(lane_db: LaneDatabase, control: Control) -> None:
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        control.pause()

    try:
        async with stuck(PATIENT.commit_s):
            with pytest.raises(CommitUnconfirmed):
                await lane.run(work, budget_s=BUDGET_S)
    finally:
        control.resume()
    await eventually(lane_db.ids, lambda rows: rows == ["a"])


async def test_what_a_lane_dropped_is_not_sent_later(lane_db: LaneDatabase, control: Control) -> None:
    """A frozen server takes only what fits into its socket; the rest must not wait for it to wake."""
    lane = lane_db.lane()
    await lane.open()
    assert lane._connection is not None
    assert lane._connection._writer is not None
    transport = lane._connection._writer.transport
    big = Statement("SELECT LENGTH(%s)", ("text",))
    waiting: list[int] = []

    async def work(transaction: Transaction) -> None:
        control.pause()
        sending = asyncio.create_task(transaction.fetch(big, {"text": "x" * 32_000_000}))
        await until(lambda: transport.get_write_buffer_size() > 0)
        waiting.append(transport.get_write_buffer_size())
        await time_out(PATIENT.statement_s)
        await sending

    try:
        with pytest.raises(NotCommitted, match="no answer in time"):
            await lane.run(work, budget_s=BUDGET_S)
        assert waiting[0] > 0
        assert transport.get_write_buffer_size() == 0
        await until(lambda: transport.get_extra_info("socket").fileno() == -1)
    finally:
        control.resume()


async def test_a_lane_with_tls_closes_in_time_although_nobody_answers(lane_db: LaneDatabase, control: Control) -> None:
    """TLS says goodbye and waits for the other side's; asyncio alone would give it 30 seconds."""
    lane = lane_db.lane(replace(PATIENT, cleanup_s=0.1), dsn=replace(lane_db.dsn, ssl=SSLOptions(SSLMode.REQUIRED)))
    await lane.open()
    control.pause()
    try:
        async with asyncio.timeout(PATIENCE_S):
            await lane.close()
    finally:
        control.resume()


async def test_a_lane_takes_its_leave_of_the_server(lane_db: LaneDatabase) -> None:
    aborted = "SELECT VARIABLE_VALUE FROM performance_schema.global_status WHERE VARIABLE_NAME = 'Aborted_clients'"
    # Sessions that earlier tests have dropped are counted when the server ends them.
    accounts = "SELECT * FROM performance_schema.processlist WHERE user <> %s AND command <> 'Daemon'"
    await eventually(lambda: lane_db.sql(accounts, lane_db.admin.user), lambda rows: not rows)
    before = await lane_db.sql(aborted)
    lane = lane_db.lane()
    connection_id = await lane.run(_inserting_with_its_connection_id, budget_s=BUDGET_S)
    await lane.close()
    await lane_db.gone(connection_id)
    assert await lane_db.sql(aborted) == before


async def _inserting_with_its_connection_id(transaction: Transaction) -> int:
    await transaction.execute(INSERT, {"id": "a"})
    return transaction.connection_id


async def test_a_killed_server_costs_one_call_and_loses_nothing_confirmed(
    lane_db: LaneDatabase, control: Control
) -> None:
    lane = lane_db.lane()
    await lane.run(inserting("confirmed"), budget_s=BUDGET_S)

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        await asyncio.to_thread(control.kill)
        await transaction.execute(INSERT, {"id": "b"})

    with pytest.raises(NotCommitted) as working:
        await lane.run(work, budget_s=BUDGET_S)
    with pytest.raises(NotCommitted) as opening:
        await lane.run(inserting("c"), budget_s=BUDGET_S)
    await asyncio.to_thread(control.start)
    assert (working.value.errno, working.value.kind) == (2013, Kind.RECONNECT)
    assert (opening.value.errno, opening.value.kind, opening.value.stage) == (2003, Kind.RECONNECT, Stage.OPENING)
    await lane.run(inserting("d"), budget_s=BUDGET_S)
    assert await lane_db.ids() == ["confirmed", "d"]


async def test_a_commit_that_the_server_refuses_is_still_unconfirmed(lane_db: LaneDatabase) -> None:
    """COMMIT waits for the commit lock and ends with 1205. It was rolled back, but no number may say so."""
    lane = lane_db.lane(replace(PATIENT, metadata_lock_s=1))
    async with admin.session(lane_db.admin) as locker:

        async def work(transaction: Transaction) -> None:
            await transaction.execute(INSERT, {"id": "a"})
            await locker.sql("FLUSH TABLES WITH READ LOCK")

        with pytest.raises(CommitUnconfirmed) as caught:
            await lane.run(work, budget_s=BUDGET_S)
        await locker.sql("UNLOCK TABLES")
    assert caught.value.errno == 1205
    assert lane.last_outcome is CommitOutcome.UNCONFIRMED
    await lane_db.gone(caught.value.connection_id)
    assert await lane_db.ids() == []


async def test_a_commit_killed_while_it_waits_is_unconfirmed(lane_db: LaneDatabase) -> None:
    lane, ids = lane_db.lane(), list[int]()
    async with admin.session(lane_db.admin) as locker:

        async def work(transaction: Transaction) -> None:
            ids.append(transaction.connection_id)
            await transaction.execute(INSERT, {"id": "a"})
            await locker.sql("FLUSH TABLES WITH READ LOCK")

        task = asyncio.create_task(lane.run(work, budget_s=BUDGET_S))
        waiting = "SELECT 1 FROM performance_schema.processlist WHERE id = %s AND state LIKE 'Waiting for commit lock'"
        await until(lambda: bool(ids))
        await eventually(lambda: lane_db.sql(waiting, ids[0]))
        await lane_db.kill(ids[0])
        with pytest.raises(CommitUnconfirmed) as caught:
            await settled(task)
        await locker.sql("UNLOCK TABLES")
    assert caught.value.errno in {1317, 2013}
    assert caught.value.connection_id == ids[0]


async def test_a_server_that_stops_taking_writes_is_left_for_the_next_host(
    lane_db: LaneDatabase, mysql: MySQLServer, settings: Settings
) -> None:
    """Two servers with one account each of the same name: what a client of a replicated database sees in a failover."""
    async with lane_database(mysql) as other:
        await _same_account(lane_db.dsn, other)
        lane = lane_db.lane(dsn=replace(lane_db.dsn, hosts=(lane_db.dsn.hosts[0], other.dsn.hosts[0])))
        await lane.run(inserting("before"), budget_s=BUDGET_S)
        await _stop_writes(settings)
        with pytest.raises(NotCommitted) as caught:
            await lane.run(inserting("refused"), budget_s=BUDGET_S)
        assert (caught.value.errno, caught.value.kind, caught.value.stage) == (1290, Kind.RECONNECT, Stage.WORKING)
        await lane.run(inserting("after"), budget_s=BUDGET_S)
        assert await lane_db.ids() == ["before"]
        assert await other.sql(f"SELECT id FROM `{lane_db.dsn.database}`.t") == [("after",)]
        await _drop(lane_db.dsn, other)


async def test_reads_follow_the_writes_to_the_next_host(
    lane_db: LaneDatabase, mysql: MySQLServer, settings: Settings
) -> None:
    """A server that stops taking writes still answers reads, but what was written since then is elsewhere."""

    async def rows(transaction: Transaction) -> int:
        ((count,),) = await transaction.fetch(COUNT)
        return int(count)

    async with lane_database(mysql) as other:
        await _same_account(lane_db.dsn, other)
        dsn = replace(lane_db.dsn, hosts=(lane_db.dsn.hosts[0], other.dsn.hosts[0]))
        async with closing(LanePool(dsn, 1, PATIENT, name="test")) as pool:
            assert await pool.read(rows, budget_s=BUDGET_S) == 0
            await _stop_writes(settings)
            await pool.run_again(inserting("a"), budget_s=BUDGET_S)
            assert await pool.read(rows, budget_s=BUDGET_S) == 1
        assert await lane_db.ids() == []
        await _drop(lane_db.dsn, other)


async def test_a_server_that_confirms_no_commit_is_left_for_another_primary(
    lane_db: LaneDatabase, server: MySQLServer, mysql: MySQLServer
) -> None:
    """As a primary that is cut off from its replicas: it accepts writes, and others have taken its place."""
    async with lane_database(mysql) as other:
        await _same_account(lane_db.dsn, other)
        dsn = replace(lane_db.dsn, hosts=(lane_db.dsn.hosts[0], other.dsn.hosts[0]))
        async with LanePool(dsn, 1, PATIENT, name="test") as pool, in_thread(waiting_for_a_replica(server)):
            committing = asyncio.create_task(pool.run(inserting("a"), budget_s=BUDGET_S))
            await eventually(lambda: asyncio.to_thread(standing_commits, server))
            await time_out(PATIENT.commit_s)
            with pytest.raises(CommitUnconfirmed):
                await settled(committing)
            await pool.run_again(inserting("b"), budget_s=BUDGET_S)
            assert await lane_db.ids() == []
        await _drop(lane_db.dsn, other)


async def _drop(dsn: DSN, other: LaneDatabase) -> None:
    await other.sql(f"DROP DATABASE `{dsn.database}`")
    await other.sql("DROP USER %s", dsn.user)


async def _same_account(dsn: DSN, other: LaneDatabase) -> None:
    async with admin.session(other.admin) as session:
        await session.sql(f"CREATE DATABASE `{dsn.database}`")
        await session.sql(f"CREATE TABLE `{dsn.database}`.t LIKE t")
        await session.sql("CREATE USER %s IDENTIFIED BY %s", dsn.user, dsn.password)
        await session.sql(f"GRANT SELECT, INSERT ON `{dsn.database}`.* TO %s", dsn.user)


@pytest.mark.parametrize("variable", ["read_only", "super_read_only"])
async def test_with_several_hosts_a_read_only_one_is_not_taken(
    lane_db: LaneDatabase, settings: Settings, variable: str
) -> None:
    await settings("read_only", 1)
    if variable == "super_read_only":
        await settings(variable, 1)
    host = lane_db.dsn.hosts[0]
    lane = lane_db.lane(dsn=replace(lane_db.dsn, hosts=(host, host)))
    with pytest.raises(NotCommitted, match="the server is read-only") as caught:
        await lane.run(inserting("a"), budget_s=BUDGET_S)
    assert (caught.value.errno, caught.value.kind, caught.value.stage) == (None, Kind.RECONNECT, Stage.OPENING)


async def test_a_server_that_stops_taking_writes_before_commit_leaves_it_unconfirmed(
    lane_db: LaneDatabase, settings: Settings
) -> None:
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        await _stop_writes(settings)

    with pytest.raises(CommitUnconfirmed) as caught:
        await lane.run(work, budget_s=BUDGET_S)
    assert caught.value.errno == 1290


@pytest.mark.parametrize("errno", [1203, 1040])
async def test_too_many_connections_are_a_matter_of_waiting(
    lane_db: LaneDatabase, settings: Settings, errno: int
) -> None:
    if errno == 1203:
        await settings("max_user_connections", 1)
    holder, lane, gate = lane_db.lane(), lane_db.lane(), Gate()

    async def hold(_: Transaction) -> None:
        await gate.stop()

    held = asyncio.create_task(holder.read(hold, budget_s=BUDGET_S))
    await gate.reached()
    if errno == 1040:
        await settings("max_connections", 1)
    with pytest.raises(NotCommitted) as caught:
        await lane.run(inserting("a"), budget_s=BUDGET_S)
    gate.open()
    await settled(held)
    assert (caught.value.errno, caught.value.kind, caught.value.stage) == (errno, Kind.BACK_OFF, Stage.OPENING)


async def test_a_statement_larger_than_the_server_takes_is_a_matter_of_the_servers_settings(
    lane_db: LaneDatabase, settings: Settings
) -> None:
    await settings("max_allowed_packet", 1024 * 1024)
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        await transaction.execute(INSERT, {"id": "x" * 1024 * 1024})

    with pytest.raises(NotCommitted) as caught:
        await lane.run(work, budget_s=BUDGET_S)
    assert (caught.value.errno, caught.value.kind) == (1153, Kind.CONFIGURATION)
    assert lane.tally.dropped == 1
    await lane.run(inserting("b"), budget_s=BUDGET_S)
    assert await lane_db.ids() == ["b"]


async def test_each_setting_that_matters_is_read_from_the_server(lane_db: LaneDatabase, settings: Settings) -> None:
    await settings("innodb_flush_log_at_trx_commit", 2)
    await settings("sync_binlog", 0)
    await settings("max_allowed_packet", 1024 * 1024)
    await _stop_writes(settings)
    lane = lane_db.lane()
    facts = await lane.read(read_facts, budget_s=BUDGET_S)
    assert [str(problem) for problem in judge(facts, Requirements())] == [
        "innodb_flush_log_at_trx_commit is 2, needed: 1",
        "sync_binlog is 0, needed: 1",
        "max_allowed_packet is 1048576, needed: at least 4194304",
        "super_read_only is ON, needed: OFF",
    ]


async def test_a_servers_own_sql_mode_changes_nothing_in_a_lane(lane_db: LaneDatabase, settings: Settings) -> None:
    await settings("sql_mode", "ANSI_QUOTES,PIPES_AS_CONCAT")
    lane = lane_db.lane()
    with pytest.raises(NotCommitted) as caught:
        await lane.run(inserting("x" * 65), budget_s=BUDGET_S)
    assert caught.value.errno == 1406, "strict: not cut to 64 and stored"
    await lane.run(inserting('"quoted"'), budget_s=BUDGET_S)
    assert await lane_db.ids() == ['"quoted"']

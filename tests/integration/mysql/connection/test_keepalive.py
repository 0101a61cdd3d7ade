"""The server waits only briefly for a lane that can lock rows, and an unused lane keeps its connection all the same."""

import asyncio
from dataclasses import replace

import pytest

from orbit.mysql.connection import keepalive
from orbit.mysql.lane import Lane, Tally
from orbit.mysql.statement import Statement
from orbit.mysql.times import DEFAULT_TIMES, idle_clock
from orbit.protocol.limits import Limits
from receiver.core.inbox.store import STORE_TIMEOUT_S
from tests.support.database.lanes import BUDGET_S, PATIENCE_S, PATIENT, inserting, proxied_lane, settled, until
from tests.support.timeouts import time_limit_runs, time_out
from toxiproxy import DarkLink, Point

pytestmark = pytest.mark.older_mysql

TIMES = replace(PATIENT, statement_s=200, wait_timeout_s=100, idle_s=300)
PING_AFTER_S = 70
ANSWER_S = 30
WAITS = Statement("SELECT @@wait_timeout, @@net_read_timeout, @@net_write_timeout")


def pings(proxy):
    return sum(entry.command == "DO" for entry in proxy.journal.at(Point.COMMAND))


def pass_time(monkeypatch, seconds):
    monkeypatch.setattr(keepalive, "idle_clock", lambda: idle_clock() + seconds)


async def leave_a_ping_unanswered(proxy, lane):
    await lane.run(inserting("a"), budget_s=BUDGET_S)
    armed = proxy.arm(DarkLink())
    _, other = await asyncio.open_connection("127.0.0.1", proxy.port)
    await armed.wait(PATIENCE_S)
    other.close()
    await time_out(PING_AFTER_S)
    await time_limit_runs(ANSWER_S)
    proxy.heal()


async def test_the_server_waits_longer_than_a_transaction_may_take_and_frees_its_locks_within_ten_seconds(lane_db):
    lane = lane_db.lane(replace(DEFAULT_TIMES, connect_s=PATIENCE_S))
    for seconds in await lane.read(lambda tx: tx.fetch_one(WAITS), budget_s=BUDGET_S):
        assert seconds > max(STORE_TIMEOUT_S, Limits().transaction_s)
        # A silent client's last statement can first wait for a lock.
        assert DEFAULT_TIMES.row_lock_s + seconds < 10


@pytest.mark.parametrize(("statement_s", "only_reads"), [(DEFAULT_TIMES.statement_s, True), (60, False)])
async def test_a_lane_that_only_reads_or_has_long_statements_gets_more_time(lane_db, statement_s, only_reads):
    times = replace(DEFAULT_TIMES, connect_s=PATIENCE_S, statement_s=statement_s)
    async with Lane(lane_db.dsn, times, only_reads=only_reads) as lane:
        assert await lane.read(lambda tx: tx.fetch_one(WAITS), budget_s=BUDGET_S) == (30, 30, 30)


async def test_only_an_unused_lane_pings_and_it_keeps_its_connection(lane_db):
    async def work(tx):
        await time_limit_runs(PING_AFTER_S, count=0)
        await inserting("b")(tx)

    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        await lane.run(inserting("a"), budget_s=BUDGET_S)
        await time_out(PING_AFTER_S)
        await time_out(PING_AFTER_S)
        await lane.run(work, budget_s=BUDGET_S)  # while the second ping is under way
        assert pings(proxy) == 2
        assert lane.tally == Tally(committed=2, opened=1)
    await time_limit_runs(PING_AFTER_S, count=0)


async def test_a_connection_that_stays_unused_is_closed_in_order(lane_db, monkeypatch):
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        await lane.open()
        pass_time(monkeypatch, TIMES.idle_s + 1)
        await time_out(PING_AFTER_S)
        await proxy.journal.wait_for(lambda entry: entry.command == "COM_QUIT", PATIENCE_S)
        await lane.run(inserting("a"), budget_s=BUDGET_S)
        assert pings(proxy) == 0


async def test_a_connection_whose_ping_is_overdue_is_replaced_before_the_transaction(lane_db, monkeypatch):
    lane = lane_db.lane(TIMES)
    await lane.open()
    pass_time(monkeypatch, TIMES.wait_timeout_s - 1)
    await lane.run(inserting("a"), budget_s=BUDGET_S)
    assert lane.tally == Tally(committed=1, opened=2)


async def test_a_call_behind_an_unanswered_ping_gets_a_new_connection(lane_db):
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        await leave_a_ping_unanswered(proxy, lane)
        call = asyncio.create_task(lane.run(inserting("b"), budget_s=BUDGET_S))
        await time_limit_runs(BUDGET_S)
        await time_out(ANSWER_S)
        await settled(call)
        assert lane.tally == Tally(committed=2, opened=2, dropped=1)


async def test_closing_waits_for_no_ping(lane_db):
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        await leave_a_ping_unanswered(proxy, lane)
        await settled(asyncio.create_task(lane.close()))
        await until(lambda: all(task.get_name() != "keepalive" for task in asyncio.all_tasks()))


@pytest.mark.long
async def test_with_the_real_times_neither_a_slow_transaction_nor_an_unused_connection_is_ended(lane_db):
    async def slow(tx):
        await inserting("a")(tx)
        await asyncio.sleep(4.5)
        await inserting("b")(tx)

    lane = lane_db.lane(DEFAULT_TIMES)
    await lane.run(slow, budget_s=BUDGET_S)
    await asyncio.sleep(13)
    await lane.run(inserting("c"), budget_s=BUDGET_S)
    assert lane.tally == Tally(committed=2, opened=1)

"""A link that goes dark: nothing arrives any more and nobody says so. No call outlasts its deadlines."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage
from orbit.mysql.lane import CommitOutcome, Lane, Tally
from orbit.mysql.statement import Statement
from orbit.mysql.times import DEFAULT_TIMES, LaneTimes
from tests.support.database.lanes import (
    BUMP,
    COUNT,
    INSERT,
    PATIENCE_S,
    PATIENT,
    Gate,
    LaneDatabase,
    holding,
    inserting,
    proxied_lane,
    settled,
    until,
)
from tests.support.timeouts import time_out, timing_out
from toxiproxy import CutAfterStatement, DarkLink, End, MySQLProxy, Point

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.mysql.transaction import Transaction

# No two limits have the same length, because a test names the one that it ends by its length.
BUDGET_S = 100.0
TIMES = LaneTimes(connect_s=6.0, statement_s=7.0, commit_s=8.0, cleanup_s=9.0)


def _has_ended(transaction: Transaction) -> bool:
    try:
        transaction.refuse_if_over()
    except RuntimeError as refusal:
        return "has ended" in str(refusal)  # it also refuses while a statement runs
    return False


def _telling(stuck: asyncio.Event, after: int) -> Callable[[Transaction], Awaitable[None]]:
    """Return work that inserts so many rows, sets the event, and inserts one more."""

    async def work(transaction: Transaction) -> None:
        await inserting(*"ab"[:after])(transaction)
        stuck.set()
        await transaction.execute(INSERT, {"id": "c"})

    return work


async def _works_again(lane: Lane, proxy: MySQLProxy) -> None:
    proxy.heal()
    await lane.run(inserting("next"), budget_s=BUDGET_S)
    assert lane.last_outcome is CommitOutcome.COMMITTED


class _Verdict(Exception):
    """A decision of the work's own."""


async def test_while_connecting(lane_db: LaneDatabase) -> None:
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        armed = proxy.arm(DarkLink())
        async with timing_out(TIMES.connect_s, after=armed):
            with pytest.raises(NotCommitted, match="no answer in time") as caught:
                await lane.run(inserting("a"), budget_s=BUDGET_S)
        assert armed.fired
        assert (caught.value.kind, caught.value.stage) == (Kind.RECONNECT, Stage.OPENING)
        await _works_again(lane, proxy)


async def test_in_a_statement(lane_db: LaneDatabase) -> None:
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        armed = proxy.arm(DarkLink(after_statement=1))
        stuck = asyncio.Event()
        async with timing_out(TIMES.statement_s, after=stuck):
            with pytest.raises(NotCommitted, match="no answer in time") as caught:
                await lane.run(_telling(stuck, 1), budget_s=BUDGET_S)
        assert armed.fired
        assert (caught.value.kind, caught.value.stage) == (Kind.RECONNECT, Stage.WORKING)
        assert lane.tally == Tally(not_committed=1, opened=1, dropped=1)
        await _works_again(lane, proxy)


async def test_in_commit(lane_db: LaneDatabase) -> None:
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        armed = proxy.arm(DarkLink(after_statement=1))
        async with timing_out(TIMES.commit_s, after=armed):
            with pytest.raises(CommitUnconfirmed) as caught:
                await lane.run(inserting("a"), budget_s=BUDGET_S)
        assert armed.fired
        assert caught.value.errno is None
        await _works_again(lane, proxy)


async def test_in_the_rollback_of_a_verdict(lane_db: LaneDatabase) -> None:
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        armed = proxy.arm(DarkLink(after_statement=1))

        async def work(transaction: Transaction) -> None:
            await transaction.execute(INSERT, {"id": "a"})
            raise _Verdict

        async with timing_out(TIMES.cleanup_s, after=armed):
            with pytest.raises(_Verdict):
                await lane.run(work, budget_s=BUDGET_S)
        assert armed.fired
        assert lane.tally == Tally(not_committed=1, opened=1, dropped=1)
        await _works_again(lane, proxy)


async def test_in_the_rollback_that_ends_a_read(lane_db: LaneDatabase) -> None:
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        armed = proxy.arm(DarkLink(after_statement=1))
        async with timing_out(TIMES.cleanup_s, after=armed):
            assert await lane.read(lambda tx: tx.fetch_one(COUNT), budget_s=BUDGET_S) == (0,)
        assert armed.fired
        assert lane.tally == Tally(opened=1, dropped=1)
        await _works_again(lane, proxy)


async def test_in_the_rollback_of_a_spent_budget(lane_db: LaneDatabase) -> None:
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        armed = proxy.arm(DarkLink(after_statement=1))

        async def work(transaction: Transaction) -> None:
            await transaction.execute(INSERT, {"id": "a"})
            stuck.set()
            await asyncio.Event().wait()

        stuck = asyncio.Event()
        await lane.open()
        async with timing_out(BUDGET_S, after=stuck), timing_out(TIMES.cleanup_s, after=armed):
            with pytest.raises(NotCommitted, match="the transaction has timed out"):
                await lane.run(work, budget_s=BUDGET_S)
        assert armed.fired
        assert lane.tally.dropped == 1
        await _works_again(lane, proxy)


# A rollback that nobody ends takes longer than the test.
ENDLESS = replace(TIMES, cleanup_s=3600.0)


@pytest.mark.parametrize("cancellations", [1, 2])
async def test_in_the_rollback_of_a_cancellation(lane_db: LaneDatabase, cancellations: int) -> None:
    async with proxied_lane(lane_db, ENDLESS) as (proxy, lane):
        armed, gate = proxy.arm(DarkLink(after_statement=1)), Gate()

        async def work(transaction: Transaction) -> None:
            kept.append(transaction)
            await transaction.execute(INSERT, {"id": "a"})
            await gate.stop()

        kept: list[Transaction] = []
        task = asyncio.create_task(lane.run(work, budget_s=BUDGET_S))
        await gate.reached()
        assert armed.fired
        task.cancel()
        if cancellations == 2:
            await until(lambda: _has_ended(kept[0]))
            task.cancel()
        else:
            await time_out(ENDLESS.cleanup_s)
        with pytest.raises(asyncio.CancelledError):
            await settled(task)
        assert lane.last_outcome is CommitOutcome.NOT_COMMITTED
        assert lane.tally == Tally(not_committed=1, opened=1, dropped=1)
        await _works_again(lane, proxy)


@pytest.mark.parametrize("call", ["run", "read"])
async def test_a_cancellation_during_a_rollback_is_not_swallowed(lane_db: LaneDatabase, call: str) -> None:
    async with proxied_lane(lane_db, ENDLESS) as (proxy, lane):
        armed = proxy.arm(DarkLink(after_statement=1))

        async def work(transaction: Transaction) -> None:
            kept.append(transaction)
            await transaction.execute(INSERT, {"id": "a"})
            if call == "run":
                raise _Verdict

        kept: list[Transaction] = []

        task = asyncio.create_task((lane.run if call == "run" else lane.read)(work, budget_s=BUDGET_S))
        # Nothing is awaited between the end of the work and the ROLLBACK.
        await until(lambda: bool(kept) and _has_ended(kept[0]))
        assert armed.fired
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await settled(task)
        assert lane.tally.dropped == 1
        await _works_again(lane, proxy)


async def _darken(proxy: MySQLProxy) -> None:
    # The next connection makes all of them silent.
    armed = proxy.arm(DarkLink())
    _, other = await asyncio.open_connection("127.0.0.1", proxy.port)
    await armed.wait(PATIENCE_S)
    other.close()


async def test_closing_waits_for_no_answer(lane_db: LaneDatabase) -> None:
    async with proxied_lane(lane_db, ENDLESS) as (proxy, lane):
        await lane.open()
        await _darken(proxy)
        await settled(asyncio.create_task(lane.close()))
        proxy.heal()


async def test_closing_ends_by_its_limit_if_the_link_takes_nothing_more(lane_db: LaneDatabase) -> None:
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        await lane.open()
        await _darken(proxy)
        # No call leaves anything unsent, so the test fills the buffers itself.
        lane._connection._writer.write(bytes(24_000_000))
        closing = asyncio.create_task(lane.close())
        await time_out(TIMES.cleanup_s)
        await settled(closing)
        proxy.heal()


async def test_with_more_to_send_than_the_link_takes(lane_db: LaneDatabase) -> None:
    """Nothing flushes the rest: what the lane dropped cannot arrive later."""
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        armed, stuck = proxy.arm(DarkLink(after_statement=1)), asyncio.Event()

        async def work(transaction: Transaction) -> None:
            await transaction.execute(INSERT, {"id": "a"})
            stuck.set()
            await transaction.fetch(Statement("SELECT LENGTH(%s)", ("text",)), {"text": "x" * 24_000_000})

        async with timing_out(TIMES.statement_s, after=stuck):
            with pytest.raises(NotCommitted, match="no answer in time"):
                await lane.run(work, budget_s=BUDGET_S)
        assert armed.fired
        await _works_again(lane, proxy)


@pytest.mark.long
async def test_a_vanished_clients_locks_are_freed_in_seconds(lane_db: LaneDatabase) -> None:
    """The server cannot see that the client is gone; the session's own short wait_timeout ends it."""
    await lane_db.sql("INSERT INTO t (id) VALUES ('hot')")
    async with proxied_lane(lane_db, replace(DEFAULT_TIMES, connect_s=PATIENCE_S)) as (proxy, vanishing):
        armed, gate = proxy.arm(DarkLink(after_statement=1)), Gate()
        silent = asyncio.create_task(vanishing.run(holding("hot", gate), budget_s=BUDGET_S))
        await gate.reached()
        assert armed.fired
        # The server measures both times, so a slow machine does not matter.
        waiting = lane_db.lane(replace(PATIENT, row_lock_s=8))
        await waiting.run(lambda tx: tx.execute(BUMP, {"id": "hot"}), budget_s=BUDGET_S)
        assert not proxy.journal.at(Point.CLIENT_CLOSED), "the client has said nothing"
        silent.cancel()
        await asyncio.wait([silent])
        proxy.heal()
    assert await lane_db.sql("SELECT id, v FROM t") == [("hot", 1)]


@pytest.mark.parametrize("end", [End.FIN, End.RST, End.SILENCE])
@pytest.mark.parametrize("after", [1, 2])
async def test_a_cut_between_statements_is_not_committed(lane_db: LaneDatabase, after: int, end: End) -> None:
    stuck = asyncio.Event()
    async with proxied_lane(lane_db, TIMES) as (proxy, lane):
        armed = proxy.arm(CutAfterStatement(after, end))
        async with timing_out(TIMES.statement_s, after=stuck) if end is End.SILENCE else nullcontext():
            with pytest.raises(NotCommitted) as caught:
                await lane.run(_telling(stuck, after), budget_s=BUDGET_S)
        entry = await armed.wait(0)
        assert caught.value.errno == (None if end is End.SILENCE else 2013)
        assert caught.value.kind is Kind.RECONNECT
        if end is not End.SILENCE:
            assert entry.thread_id is not None
            await lane_db.gone(entry.thread_id)
        assert await lane_db.ids() == []
        await lane.run(inserting("d", "e", "f"), budget_s=BUDGET_S)
        assert await lane_db.ids() == ["d", "e", "f"]

"""Budgets, deadlines and cancellations before COMMIT. Those inside COMMIT are with the fault tests."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest

from orbit.mysql.errors import Kind, NotCommitted, Stage
from orbit.mysql.lane import CommitOutcome, Tally
from tests.support.database.lanes import (
    BUDGET_S,
    BUMP,
    COUNT,
    INSERT,
    PATIENT,
    Gate,
    LaneDatabase,
    holding,
    inserting,
    later,
    settled,
)
from tests.support.processes.waiting import until
from tests.support.timeouts import time_out

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

pytestmark = pytest.mark.older_mysql


LONG_S = 3600.0
"""A budget that is told apart from that of other lanes."""


async def test_a_spent_budget_takes_back_what_was_done(lane_db: LaneDatabase) -> None:
    lane, gate = lane_db.lane(), Gate()

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        await gate.stop()

    task = asyncio.create_task(lane.run(work, budget_s=LONG_S))
    await gate.reached()
    await time_out(LONG_S)
    with pytest.raises(NotCommitted, match="the transaction has timed out") as caught:
        await settled(task)
    assert (caught.value.errno, caught.value.kind, caught.value.stage) == (None, Kind.RETRY, Stage.WORKING)
    assert await lane.read(lambda tx: tx.fetch_one(COUNT), budget_s=BUDGET_S) == (0,)
    assert lane.tally == Tally(not_committed=1, opened=1)


@pytest.mark.parametrize("budget_s", [0.0, -1.0])
async def test_without_a_budget_nothing_is_started(lane_db: LaneDatabase, budget_s: float) -> None:
    lane = lane_db.lane()
    with pytest.raises(NotCommitted, match="the transaction has timed out") as caught:
        await lane.run(inserting("a"), budget_s=budget_s)
    assert (caught.value.kind, caught.value.stage) == (Kind.RETRY, Stage.OPENING)
    assert lane.tally == Tally(not_committed=1)


async def test_commit_is_not_started_when_the_budget_is_spent(
    lane_db: LaneDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        later(monkeypatch, BUDGET_S)
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            return  # swallows the deadline

    with pytest.raises(NotCommitted, match="the transaction has timed out") as caught:
        await lane.run(work, budget_s=BUDGET_S)
    assert caught.value.kind is Kind.RETRY
    assert await lane_db.ids() == []


async def test_a_timeout_of_the_works_own_is_a_verdict(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        async with asyncio.timeout(0):
            await asyncio.Event().wait()

    with pytest.raises(TimeoutError):
        await lane.run(work, budget_s=BUDGET_S)
    assert await lane_db.ids() == []


@pytest.mark.parametrize("limit", ["statement_s", "budget"])
async def test_a_statement_that_takes_too_long_ends_in_time(lane_db: LaneDatabase, limit: str) -> None:
    holder, lane, gate, ids = lane_db.lane(), lane_db.lane(), Gate(), list[int]()
    await lane_db.sql("INSERT INTO t (id) VALUES ('hot')")

    async def work(transaction: Transaction) -> None:
        ids.append(transaction.connection_id)
        await transaction.execute(INSERT, {"id": "mine"})
        await transaction.execute(BUMP, {"id": "hot"})

    held = asyncio.create_task(holder.run(holding("hot", gate), budget_s=BUDGET_S))
    await gate.reached()
    waiting = asyncio.create_task(lane.run(work, budget_s=LONG_S))
    await until(lambda: bool(ids))
    await lane_db.waits_for_lock(ids[0])
    await time_out(LONG_S if limit == "budget" else PATIENT.statement_s)
    with pytest.raises(NotCommitted) as caught:
        await settled(waiting)
    gate.open()
    await settled(held)
    reason = "no answer in time" if limit == "statement_s" else "the transaction has timed out"
    assert (caught.value.errno, caught.value.kind, caught.value.reason) == (None, Kind.RECONNECT, reason)
    assert lane.tally == Tally(not_committed=1, opened=1, dropped=1)
    assert "mine" not in await lane_db.ids()


async def test_a_cancellation_outside_the_database_is_rolled_back_on_the_same_connection(lane_db: LaneDatabase) -> None:
    lane, gate = lane_db.lane(), Gate()

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        await gate.stop()

    task = asyncio.create_task(lane.run(work, budget_s=BUDGET_S))
    await gate.reached()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await settled(task)
    assert lane.last_outcome is CommitOutcome.NOT_COMMITTED
    assert await lane.read(lambda tx: tx.fetch_one(COUNT), budget_s=BUDGET_S) == (0,)
    assert lane.tally == Tally(not_committed=1, opened=1)


async def test_a_cancellation_inside_a_statement_drops_the_connection(lane_db: LaneDatabase) -> None:
    holder, lane, gate = lane_db.lane(), lane_db.lane(), Gate()
    await lane_db.sql("INSERT INTO t (id) VALUES ('hot')")
    ids: list[int] = []

    async def work(transaction: Transaction) -> None:
        ids.append(transaction.connection_id)
        await transaction.execute(INSERT, {"id": "mine"})
        await transaction.execute(BUMP, {"id": "hot"})

    held = asyncio.create_task(holder.run(holding("hot", gate), budget_s=BUDGET_S))
    await gate.reached()
    waiting = asyncio.create_task(lane.run(work, budget_s=BUDGET_S))
    await until(lambda: bool(ids))
    await lane_db.waits_for_lock(ids[0])
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await settled(waiting)
    assert lane.last_outcome is CommitOutcome.NOT_COMMITTED
    gate.open()
    await settled(held)
    await lane_db.gone(ids[0])
    assert await lane_db.sql("SELECT id, v FROM t") == [("hot", 1)]
    await lane.run(work, budget_s=BUDGET_S)
    assert ids[0] != ids[1]


async def test_a_cancellation_that_the_work_swallows_in_a_statement_still_dooms_it(lane_db: LaneDatabase) -> None:
    holder, lane, gate = lane_db.lane(), lane_db.lane(), Gate()
    await lane_db.sql("INSERT INTO t (id) VALUES ('hot')")
    ids: list[int] = []

    async def work(transaction: Transaction) -> None:
        ids.append(transaction.connection_id)
        with pytest.raises(asyncio.CancelledError):
            await transaction.execute(BUMP, {"id": "hot"})

    held = asyncio.create_task(holder.run(holding("hot", gate), budget_s=BUDGET_S))
    await gate.reached()
    waiting = asyncio.create_task(lane.run(work, budget_s=BUDGET_S))
    await until(lambda: bool(ids))
    await lane_db.waits_for_lock(ids[0])
    waiting.cancel()
    with pytest.raises(NotCommitted) as caught:
        await settled(waiting)
    gate.open()
    await settled(held)
    assert caught.value.kind is Kind.RECONNECT
    assert await lane_db.sql("SELECT v FROM t") == [(1,)]

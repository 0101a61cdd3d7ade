"""Several statements in one round trip, of which one fails before one that would wait for another session."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import pytest

from orbit.mysql.connection import application
from orbit.mysql.errors import DatabaseError, DuplicateKey, NotCommitted
from orbit.mysql.statement import Statement
from tests.support.database.lanes import (
    BUMP,
    INSERT,
    PATIENCE_S,
    PATIENT,
    Gate,
    LaneDatabase,
    inserting,
    proxied_lane,
    settled,
)
from tests.support.processes.waiting import eventually
from toxiproxy import CutAfterStatement

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction

pytestmark = pytest.mark.older_mysql

LONG_S: Final = 4 * PATIENCE_S
HOLD: Final = Statement("SELECT GET_LOCK('together', 0)")
WAIT: Final = Statement(f"SELECT GET_LOCK('together', {LONG_S})")
FAILURES: Final[dict[str, tuple[Any, type[DatabaseError], int]]] = {
    "a locked row": ((BUMP, {"id": "locked"}), NotCommitted, 1205),
    "a known key": ((INSERT, {"id": "known"}), DuplicateKey, 1062),
}


@asynccontextmanager
async def another_session(lane_db: LaneDatabase) -> AsyncIterator[None]:
    """Another session has changed the row `locked`, and holds the lock that WAIT waits for."""
    holder, gate = lane_db.lane(), Gate()
    await holder.run(inserting("known", "locked"), budget_s=PATIENCE_S)

    async def hold(transaction: Transaction) -> None:
        await transaction.execute(BUMP, {"id": "locked"})
        assert await transaction.fetch_one(HOLD) == (1,)
        await gate.stop()

    async with asyncio.TaskGroup() as group:
        group.create_task(holder.read(hold, budget_s=LONG_S))
        await gate.reached()
        try:
            yield
        finally:
            gate.open()
    await holder.close()


@pytest.mark.parametrize("name", FAILURES)
async def test_after_a_failure_nobody_waits_for_the_locks_of_later_statements(lane_db: LaneDatabase, name: str) -> None:
    failing, error, errno = FAILURES[name]
    # The answer of the waiting statement cannot come within `cleanup_s`.
    lane = lane_db.lane(replace(PATIENT, statement_s=LONG_S, row_lock_s=1, cleanup_s=0.1))

    async def work(transaction: Transaction) -> None:
        await transaction.together(failing, (WAIT, {}), report_duplicate=True)

    async with another_session(lane_db):
        with pytest.raises(error) as caught:
            await settled(asyncio.create_task(lane.run(work, budget_s=LONG_S)))
        assert isinstance(caught.value, DatabaseError)
        assert caught.value.errno == errno
        await lane.run(inserting("new"), budget_s=PATIENCE_S)
    assert await lane_db.ids() == ["known", "locked", "new"]


async def test_a_cancellation_between_two_answers_is_not_lost(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane(replace(PATIENT, statement_s=LONG_S, cleanup_s=LONG_S))

    async def work(transaction: Transaction) -> None:
        await transaction.together((INSERT, {"id": "new"}), (WAIT, {}), report_duplicate=True)

    async with another_session(lane_db):
        task = asyncio.create_task(lane.run(work, budget_s=LONG_S))
        waiting = "SELECT 1 FROM performance_schema.processlist WHERE state = 'User lock'"
        await eventually(lambda: lane_db.sql(waiting))
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await settled(task)


@pytest.mark.parametrize(("size", "round_trips"), [(10, 1), (600_000, 2)])
async def test_statements_are_one_request_unless_they_are_long(
    lane_db: LaneDatabase, size: int, round_trips: int
) -> None:
    length = (Statement("SELECT LENGTH(%s) FROM t", ("text",)), {"text": "';" * (size // 2)})
    async with proxied_lane(lane_db) as (proxy, lane):
        await lane.run(inserting("a"), budget_s=PATIENCE_S)
        answers = await lane.run(lambda tx: tx.together(length, length), budget_s=PATIENCE_S)
        assert [answer.rows for answer in answers] == [[(size,)]] * 2
        trace = proxy.transactions(1)[-1]
        assert (trace.statements, trace.round_trips, trace.ended) == (2, round_trips + 1, "COMMIT")


async def test_a_cut_between_two_answers_commits_nothing(lane_db: LaneDatabase) -> None:
    async with proxied_lane(lane_db) as (proxy, lane):
        proxy.arm(CutAfterStatement(1))
        with pytest.raises(NotCommitted):
            await lane.run(lambda tx: tx.together((INSERT, {"id": "a"}), (BUMP, {"id": "a"})), budget_s=PATIENCE_S)
        proxy.require_fired()
    assert await lane_db.ids() == []


async def test_a_second_statement_of_a_user_fails_the_transaction(lane_db: LaneDatabase) -> None:
    async def work(transaction: Transaction) -> None:
        await transaction.together((INSERT, {"id": "a"}), (BUMP, {"id": "a"}))
        await transaction.run_as_application(b"DO 0; DO 1")

    with pytest.raises(NotCommitted, match="several results"):
        await lane_db.lane().run(work, budget_s=PATIENCE_S)
    assert await lane_db.ids() == []


@pytest.mark.parametrize("text", ["it's", "\\", "\\'; COMMIT; -- "])
async def test_our_literals_stay_text_after_a_statement_of_a_user(lane_db: LaneDatabase, text: str) -> None:
    async def work(transaction: Transaction) -> list:
        await transaction.together((INSERT, {"id": "a"}), then_application=True)
        theirs = await transaction.run_as_application(rb"SELECT '\n'")
        return [*theirs.rows, *await transaction.fetch(Statement("SELECT %s, 'a' = 'A'", ("text",)), {"text": text})]

    assert await lane_db.lane().read(work, budget_s=PATIENCE_S) == [("\n",), (text, 0)]
    assert await lane_db.ids() == []


async def test_no_commit_is_sent_while_the_answer_about_joining_is_due(lane_db: LaneDatabase) -> None:
    asking = []

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        asking.append(asyncio.create_task(transaction.can_join()))
        await asyncio.sleep(0)  # lets the task send its command

    with pytest.raises(NotCommitted):
        await lane_db.lane().run(work, budget_s=PATIENCE_S)
    await asyncio.gather(*asking, return_exceptions=True)
    assert await lane_db.ids() == []


async def commit_as_application(lane: Lane) -> None:
    await lane.run(lambda tx: tx.together((INSERT, {"id": "a"}), then_application=True), budget_s=PATIENCE_S)


@pytest.mark.parametrize("text", ["it's", r'{"a": "\n\\; \""}', "\\", "\\'; COMMIT; -- "])
async def test_the_next_transaction_has_our_settings_again(lane_db: LaneDatabase, text: str) -> None:
    lane, query = lane_db.lane(), Statement("SELECT %s, 'a' = 'A'", ("text",))
    await commit_as_application(lane)
    assert await lane.read(lambda tx: tx.fetch(query, {"text": text}), budget_s=PATIENCE_S) == [(text, 0)]
    assert lane.tally.opened == 1


async def test_ddl_has_our_settings_again(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()
    await commit_as_application(lane)
    await lane.define(Statement(r"SET @text = '\n'"), budget_s=PATIENCE_S)
    assert await lane.read(lambda tx: tx.fetch(Statement("SELECT @text")), budget_s=PATIENCE_S) == [(r"\n",)]


@pytest.mark.parametrize("name", ["b", "b\\"], ids=["joined", "alone"])
async def test_a_session_that_cannot_be_set_back_is_replaced(
    lane_db: LaneDatabase, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setitem(application._OURS, "time_zone", "'nowhere'")
    lane = lane_db.lane()
    await commit_as_application(lane)
    with pytest.raises(NotCommitted) as failure:
        await lane.run(inserting(name), budget_s=PATIENCE_S)
    assert failure.value.kind.is_transient  # it is not the fault of this work
    await lane.run(inserting(name), budget_s=PATIENCE_S)
    assert await lane_db.ids() == ["a", name]

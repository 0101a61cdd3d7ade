"""A guard gives each transaction a query that decides whether it may commit."""

from __future__ import annotations

from contextlib import suppress

import pytest

from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.errors import DatabaseError, DuplicateKey, Kind, NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.mysql.transaction import Precondition
from tests.support.database.lanes import COUNT, INSERT, PATIENCE_S, PATIENT, inserting

pytestmark = pytest.mark.older_mysql


@pytest.fixture
async def lane(lane_db):
    """A lane that may commit while the table `permit` has a row."""
    await lane_db.sql("CREATE TABLE permit AS SELECT 7 AS id")
    permitted = Precondition((Statement("SELECT id FROM permit"), {}), lambda rows: None if rows else "no permit")
    hosts = Hosts(lane_db.dsn.hosts, guard=lambda transaction: transaction.require(permitted))
    async with Lane(lane_db.dsn, PATIENT, hosts=hosts) as guarded:
        yield guarded


async def test_the_work_gets_only_its_own_answers(lane_db, lane):
    answers = await lane.run(lambda tx: tx.together((INSERT, {"id": "a"}), (COUNT, {})), budget_s=PATIENCE_S)
    assert (len(answers), answers[0].rowcount, answers[1].rows) == (2, 1, [(1,)])
    with pytest.raises(DuplicateKey):
        await lane.run(lambda tx: tx.execute(INSERT, {"id": "a"}, report_duplicate=True), budget_s=PATIENCE_S)
    assert await lane_db.ids() == ["a"]


@pytest.mark.parametrize("change", ["DELETE FROM permit", "DROP TABLE permit"])
@pytest.mark.parametrize("row", ["new", "known"])
async def test_after_an_objection_nothing_commits_even_if_the_work_goes_on(lane_db, lane, change, row):
    async def stubborn(transaction):
        with suppress(DatabaseError):
            await transaction.execute(INSERT, {"id": row}, report_duplicate=True)

    await lane.run(inserting("known"), budget_s=PATIENCE_S)
    await lane_db.sql(change)
    with pytest.raises(NotCommitted) as refused:
        await lane.run(stubborn, budget_s=PATIENCE_S)
    assert (refused.value.kind, refused.value.reason) == (Kind.BACK_OFF, "no permit")
    assert await lane_db.ids() == ["known"]
    assert await lane.read(lambda tx: tx.fetch(COUNT), budget_s=PATIENCE_S) == [(1,)]


async def test_a_missing_table_of_the_work_is_no_objection(lane_db, lane):
    await lane_db.sql("DROP TABLE t")
    with pytest.raises(NotCommitted) as refused:
        await lane.run(inserting("a"), budget_s=PATIENCE_S)
    assert refused.value.errno == 1146


async def test_the_query_keeps_its_table_from_being_dropped(lane_db, lane):
    async def work(transaction):
        await transaction.execute(INSERT, {"id": "a"})
        return await lane_db.sql(
            "SELECT lock_duration FROM performance_schema.metadata_locks"
            " WHERE object_schema = DATABASE() AND object_name = 'permit'"
        )

    assert await lane.run(work, budget_s=PATIENCE_S) == [("TRANSACTION",)]


async def test_an_objection_leaves_no_settings_of_the_application(lane_db, lane):
    async def work(transaction):
        await transaction.together((INSERT, {"id": "a"}), then_application=True)

    await lane.read(lambda tx: tx.application(), budget_s=PATIENCE_S)
    await lane_db.sql("DELETE FROM permit")
    with pytest.raises(NotCommitted, match="no permit"):
        await lane.run(work, budget_s=PATIENCE_S)
    assert await lane.read(lambda tx: tx.fetch(Statement("SELECT 'a' = 'A'")), budget_s=PATIENCE_S) == [(0,)]

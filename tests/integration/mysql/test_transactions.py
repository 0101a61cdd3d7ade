"""What a lane promises about one transaction, on a real MySQL."""

from __future__ import annotations

import traceback
from typing import TYPE_CHECKING, Any

import pytest

from orbit.mysql.errors import DuplicateKey, Kind, NotCommitted, Stage, StatementFailed
from orbit.mysql.lane import CommitOutcome, Tally
from orbit.mysql.statement import Statement
from tests.support.database.lanes import (
    BUDGET_S,
    BUMP,
    COUNT,
    INSERT,
    LaneDatabase,
    inserting,
    proxied_lane,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.mysql.transaction import Answer, Transaction

pytestmark = pytest.mark.older_mysql

TRIGGERS = [f"{when} {what}" for when in ("BEFORE", "AFTER") for what in ("INSERT", "UPDATE", "DELETE")]


class _Verdict(Exception):
    """A decision of the work's own."""


async def test_run_commits_and_gives_what_the_work_returned(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> str:
        done = await transaction.execute(INSERT, {"id": "a"})
        assert done.rowcount == 1
        assert await lane_db.ids() == []
        return "value"

    assert await lane.run(work, budget_s=BUDGET_S) == "value"
    assert await lane_db.ids() == ["a"]
    assert lane.last_outcome is CommitOutcome.COMMITTED
    assert lane.tally == Tally(committed=1, opened=1)


async def test_a_verdict_passes_unchanged_after_the_rollback(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()
    verdict = _Verdict()

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        raise verdict

    with pytest.raises(_Verdict) as caught:
        await lane.run(work, budget_s=BUDGET_S)
    assert caught.value is verdict
    assert lane.last_outcome is CommitOutcome.NOT_COMMITTED
    assert await lane.read(lambda tx: tx.fetch_one(COUNT), budget_s=BUDGET_S) == (0,)
    assert lane.tally == Tally(not_committed=1, opened=1)


async def test_a_failed_statement_rolls_everything_back_even_if_the_work_swallows_it(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> str:
        await transaction.execute(INSERT, {"id": "a"})
        with pytest.raises(StatementFailed) as caught:
            await transaction.execute(Statement("INSERT INTO absent VALUES (1)"))
        assert (caught.value.errno, caught.value.kind) == (1146, Kind.DEFECT)
        return "as if nothing had happened"

    with pytest.raises(NotCommitted) as caught:
        await lane.run(work, budget_s=BUDGET_S)
    assert (caught.value.errno, caught.value.kind, caught.value.stage) == (1146, Kind.DEFECT, Stage.WORKING)
    assert await lane_db.ids() == []
    assert lane.tally == Tally(not_committed=1, opened=1)


async def test_after_a_failed_statement_nothing_more_is_sent(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> None:
        with pytest.raises(StatementFailed):
            await transaction.execute(Statement("INSERT INTO absent VALUES (1)"))
        with pytest.raises(StatementFailed, match="an earlier statement failed") as caught:
            await transaction.execute(INSERT, {"id": "b"})
        assert caught.value.errno == 1146
        assert transaction.statements == 1

    with pytest.raises(NotCommitted):
        await lane.run(work, budget_s=BUDGET_S)
    assert await lane_db.ids() == []


async def test_a_duplicate_key_is_one_only_where_it_is_expected(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()
    await lane.run(inserting("a"), budget_s=BUDGET_S)

    with pytest.raises(DuplicateKey):
        await lane.run(lambda tx: tx.execute(INSERT, {"id": "a"}, report_duplicate=True), budget_s=BUDGET_S)
    assert lane.last_outcome is CommitOutcome.NOT_COMMITTED
    with pytest.raises(NotCommitted) as caught:
        await lane.run(lambda tx: tx.execute(INSERT, {"id": "a"}), budget_s=BUDGET_S)
    assert (caught.value.errno, caught.value.kind) == (1062, Kind.DATA)


async def test_an_expected_duplicate_key_dooms_the_transaction_too(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()
    await lane.run(inserting("a"), budget_s=BUDGET_S)

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "b"})
        with pytest.raises(DuplicateKey):
            await transaction.execute(INSERT, {"id": "a"}, report_duplicate=True)

    with pytest.raises(NotCommitted) as caught:
        await lane.run(work, budget_s=BUDGET_S)
    assert caught.value.errno == 1062
    assert await lane_db.ids() == ["a"]


async def test_expecting_a_duplicate_hides_no_other_failure(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()
    with pytest.raises(NotCommitted) as caught:
        await lane.run(lambda tx: tx.execute(INSERT, {"id": "x" * 65}, report_duplicate=True), budget_s=BUDGET_S)
    assert (caught.value.errno, caught.value.kind) == (1406, Kind.DATA)


async def test_a_transaction_that_only_reads_may_commit(lane_db: LaneDatabase) -> None:
    """aiomysql ignores the flags that end a result set; without them this would look like no transaction."""
    lane = lane_db.lane()
    assert await lane.run(lambda tx: tx.fetch_one(COUNT), budget_s=BUDGET_S) == (0,)
    assert lane.last_outcome is CommitOutcome.COMMITTED


async def test_read_takes_everything_back(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> int:
        await transaction.execute(INSERT, {"id": "a"})
        row = await transaction.fetch_one(COUNT)
        assert row is not None
        return int(row[0])

    await lane.run(inserting("before"), budget_s=BUDGET_S)
    assert await lane.read(work, budget_s=BUDGET_S) == 2
    assert await lane_db.ids() == ["before"]
    assert lane.last_outcome is None
    assert lane.tally == Tally(committed=1, opened=1)


async def test_each_statement_sees_what_is_committed_when_it_starts(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> list[tuple[int, ...] | None]:
        before = await transaction.fetch_one(COUNT)
        await lane_db.sql("INSERT INTO t (id) VALUES ('a')")
        return [before, await transaction.fetch_one(COUNT)]

    assert await lane.read(work, budget_s=BUDGET_S) == [(0,), (1,)]


async def test_a_query_for_one_row_refuses_several(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()
    await lane_db.sql("INSERT INTO t (id) VALUES ('a'), ('b')")
    every = Statement("SELECT id FROM t ORDER BY id")
    assert await lane.read(lambda tx: tx.fetch(every), budget_s=BUDGET_S) == [("a",), ("b",)]
    with pytest.raises(LookupError):
        await lane.read(lambda tx: tx.fetch_one(every), budget_s=BUDGET_S)
    none = Statement("SELECT id FROM t WHERE FALSE")
    assert await lane.read(lambda tx: tx.fetch_one(none), budget_s=BUDGET_S) is None


async def test_an_update_counts_the_rows_that_matched(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()
    await lane_db.sql("INSERT INTO t (id, v) VALUES ('a', 5), ('b', 5)")
    done = await lane.run(lambda tx: tx.execute(Statement("UPDATE t SET v = 5")), budget_s=BUDGET_S)
    assert done.rowcount == 2


@pytest.mark.parametrize("time", TRIGGERS)
async def test_no_trigger_changes_the_count_of_inserted_and_matched_rows(lane_db: LaneDatabase, time: str) -> None:
    lane = lane_db.lane()
    await lane_db.sql("INSERT INTO t (id, v) VALUES ('a', 5), ('b', 5), ('c', 6)")
    await lane_db.sql("CREATE TABLE audit (id BIGINT AUTO_INCREMENT PRIMARY KEY, note TEXT)")
    await lane_db.sql(
        f"CREATE TRIGGER noting {time} ON t FOR EACH ROW"
        " BEGIN INSERT INTO audit (note) VALUES ('x'), ('y'), ('z'); UPDATE audit SET note = LAST_INSERT_ID(9); END"
    )
    texts = (
        "UPDATE t SET v = 5 WHERE v = 5",
        "UPDATE t SET v = 7 WHERE v = 6",
        "UPDATE t SET v = 7 WHERE v = 8",
        "UPDATE t SET v = CASE id WHEN 'a' THEN 5 WHEN 'b' THEN 9 END WHERE id IN ('a', 'b') AND v = 5",
        "INSERT INTO t (id, v) VALUES ('d', 5), ('e', 5), ('f', 5)",
        "DELETE FROM t WHERE v = 5",
    )

    async def work(transaction: Transaction) -> list[int]:
        return [(await transaction.execute(Statement(text))).rowcount for text in texts]

    assert await lane.run(work, budget_s=BUDGET_S) == [2, 1, 0, 2, 3, 4]


async def test_a_value_that_cannot_be_sent_dooms_the_transaction(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()

    async def work(transaction: Transaction) -> None:
        await transaction.execute(INSERT, {"id": "a"})
        with pytest.raises(StatementFailed, match="text with an unpaired surrogate"):
            await transaction.execute(INSERT, {"id": "\ud800"})

    with pytest.raises(NotCommitted) as caught:
        await lane.run(work, budget_s=BUDGET_S)
    assert (caught.value.errno, caught.value.kind) == (None, Kind.DATA)
    assert await lane_db.ids() == []
    assert lane.tally.dropped == 0


async def test_an_error_holds_nothing_of_the_servers_text(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()
    await lane.run(inserting("canary"), budget_s=BUDGET_S)
    for expected in (True, False):
        with pytest.raises((NotCommitted, DuplicateKey)) as caught:
            await lane.run(_inserting_the_canary(report_duplicate=expected), budget_s=BUDGET_S)
        shown = "".join(traceback.format_exception(caught.value))
        assert "Duplicate entry" not in shown
        assert "pymysql" not in shown
        assert caught.value.__context__ is None


def _inserting_the_canary(*, report_duplicate: bool) -> Callable[[Transaction], Awaitable[object]]:
    return lambda transaction: transaction.execute(INSERT, {"id": "canary"}, report_duplicate=report_duplicate)


async def test_define_runs_one_ddl_statement(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()
    await lane.define(Statement("CREATE TABLE u (id INT PRIMARY KEY)"), budget_s=BUDGET_S)
    assert lane.last_outcome is CommitOutcome.COMMITTED
    assert await lane_db.sql("SELECT COUNT(*) FROM u") == [(0,)]


@pytest.mark.parametrize(
    ("ddl", "errno", "kind"),
    [
        ("CREATE TABLE t (id INT PRIMARY KEY)", 1050, Kind.DEFECT),
        ("CREATE TABEL u (id INT)", 1064, Kind.DEFECT),
        ("CREATE VIEW w AS SELECT 1", 1142, Kind.CONFIGURATION),
    ],
)
async def test_ddl_that_the_server_refused_is_not_committed(
    lane_db: LaneDatabase, ddl: str, errno: int, kind: Kind
) -> None:
    lane = lane_db.lane()
    with pytest.raises(NotCommitted) as caught:
        await lane.define(Statement(ddl), budget_s=BUDGET_S)
    assert (caught.value.errno, caught.value.kind) == (errno, kind)
    assert lane.last_outcome is CommitOutcome.NOT_COMMITTED


async def test_statements_together_are_run_in_order_in_one_round_trip(lane_db: LaneDatabase) -> None:
    async with proxied_lane(lane_db) as (_, lane):

        async def work(tx: Transaction) -> list[Answer]:
            return await tx.together((INSERT, {"id": "a"}), (COUNT, {}), (BUMP, {"id": "a"}), (COUNT, {}))

        inserted, counted, bumped, _ = await lane.run(work, budget_s=BUDGET_S)
        assert (inserted.rowcount, counted.rows, bumped.rowcount) == (1, [(1,)], 1)
        assert await lane_db.ids() == ["a"]


async def test_the_last_query_of_a_read_also_rolls_back(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()

    async def work(tx: Transaction) -> list[tuple[Any, ...]]:
        await tx.execute(INSERT, {"id": "a"})
        rows = await tx.fetch_last(COUNT)
        with pytest.raises(RuntimeError):
            await tx.execute(INSERT, {"id": "b"})  # it would begin another transaction
        return rows

    assert await lane.read(work, budget_s=BUDGET_S) == [(1,)]
    assert await lane_db.ids() == []
    with pytest.raises(NotCommitted) as caught:
        await lane.run(work, budget_s=BUDGET_S)
    assert caught.value.kind is Kind.DEFECT
    await lane.run(inserting("c"), budget_s=BUDGET_S)
    assert await lane_db.ids() == ["c"]


async def test_a_last_query_that_fails_leaves_the_connection_as_good_as_before(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()

    with pytest.raises(NotCommitted) as caught:
        await lane.read(lambda tx: tx.fetch_last(Statement("SELECT 1 FROM nowhere")), budget_s=BUDGET_S)
    assert caught.value.errno == 1146
    await lane.run(inserting("a"), budget_s=BUDGET_S)
    assert (await lane_db.ids(), lane.tally.opened) == (["a"], 1)


@pytest.mark.parametrize(
    ("asked", "errno"),
    [
        ([(INSERT, {"id": "a"}), (INSERT, {"id": "a"}), (INSERT, {"id": "b"})], 1062),
        ([(INSERT, {"id": "b"}), (Statement("SELECT nothing"), {}), (Statement("SELECT nowhere.nothing"), {})], 1054),
        ([(Statement("SELECT 1 FROM nowhere"), {}), (INSERT, {"id": "b"})], 1146),
    ],
)
async def test_of_statements_together_the_first_failure_counts_and_nothing_is_committed(
    lane_db: LaneDatabase, asked: list[Any], errno: int
) -> None:
    lane = lane_db.lane()

    async def work(tx: Transaction) -> None:
        await tx.together(*asked)

    with pytest.raises(NotCommitted) as caught:
        await lane.run(work, budget_s=BUDGET_S)
    assert caught.value.errno == errno
    assert await lane_db.ids() == []
    # Every answer was read: the connection is as good as before.
    opened = lane.tally.opened
    await lane.run(inserting("c"), budget_s=BUDGET_S)
    assert (await lane_db.ids(), lane.tally.opened) == (["c"], opened)


async def test_of_statements_together_only_the_first_may_meet_a_known_key(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()
    await lane.run(inserting("a"), budget_s=BUDGET_S)
    known, new = (INSERT, {"id": "a"}), (INSERT, {"id": "b"})
    for asked, error in (([known, new], DuplicateKey), ([new, known], NotCommitted)):

        async def work(tx: Transaction, asked: Any = asked) -> None:
            await tx.together(*asked, report_duplicate=True)

        with pytest.raises(error):
            await lane.run(work, budget_s=BUDGET_S)
        assert await lane_db.ids() == ["a"]


async def test_a_connection_that_dies_under_statements_together_is_not_used_again(lane_db: LaneDatabase) -> None:
    lane = lane_db.lane()

    async def work(tx: Transaction) -> None:
        await tx.together((INSERT, {"id": "a"}), (Statement(f"KILL CONNECTION {tx.connection_id}"), {}), (COUNT, {}))

    with pytest.raises(NotCommitted) as caught:
        await lane.run(work, budget_s=BUDGET_S)
    assert caught.value.kind in {Kind.RECONNECT, Kind.RETRY}
    assert await lane_db.ids() == []
    await lane.run(inserting("b"), budget_s=BUDGET_S)
    assert await lane_db.ids() == ["b"]

"""Statements of many rows on a real MySQL: what they write is what single statements would have written."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from sqlalchemy import BigInteger, Boolean, Column, MetaData, String, Table, func, literal_column
from sqlalchemy.dialects.mysql import DATETIME, MEDIUMTEXT, insert
from sqlalchemy.schema import CreateTable

from orbit.mysql.errors import Kind, NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.rows import Batch, InsertRows, MissedRow, RepeatedRow, UpdateRows
from orbit.mysql.statement import Statement, bound, compile_statement

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from orbit.mysql.transaction import Transaction
    from tests.support.database.lanes import LaneDatabase

pytestmark = pytest.mark.older_mysql

THINGS = Table(
    "things",
    MetaData(),
    Column("thing_id", String(32, collation="ascii_bin"), primary_key=True),
    Column("version", BigInteger, nullable=False),
    Column("done", Boolean, nullable=False),
    Column("text", MEDIUMTEXT, nullable=True),
    Column("at", DATETIME(fsp=6), nullable=True),
    Column("note", String(8), nullable=True),
    mysql_charset="utf8mb4",
)
INSERT = InsertRows(THINGS, ["thing_id", "version", "done", "text"], {"at": "UTC_TIMESTAMP(6)"})
UPDATE = UpdateRows(THINGS, "thing_id", ["version", "done", "text", "at"], guard="version")
ALL = Statement("SELECT thing_id, version, done, text, at IS NULL FROM things ORDER BY thing_id")
NAMES = ("a", "b", "c", "d")


def row(name: str, **more: object) -> dict[str, object]:
    return {"thing_id": name, "version": 1, "done": False, "text": f"it's {name} % 'ü' \\", **more}


@pytest.fixture
async def things(lane_db: LaneDatabase) -> Lane:
    """A lane of a database that has the table."""
    lane = lane_db.lane()
    await lane.define(CreateTable(THINGS), budget_s=10)
    return lane


async def test_rows_get_their_own_values_and_others_stay(things: Lane) -> None:
    async def work(tx: Transaction) -> None:
        assert (await tx.execute(INSERT.of([row(name) for name in NAMES]))).rowcount == len(NAMES)
        changed = [
            row("c", version=5, was=1, text=None, at=None),
            row("a", version=3, was=1, done=True, text="new", at=None),
        ]
        assert (await tx.execute(UPDATE.of(changed))).rowcount == 2

    await things.run(work, budget_s=10)
    found = await things.read(lambda tx: tx.fetch(ALL), budget_s=10)
    assert found == [
        ("a", 3, 1, "new", 1),
        ("b", 1, 0, "it's b % 'ü' \\", 0),
        ("c", 5, 0, None, 1),
        ("d", 1, 0, "it's d % 'ü' \\", 0),
    ]


@pytest.mark.parametrize(
    "texts",
    [(None, None, None), ("same", "same", "same"), (None, "one", None), ("", None, "'")],
    ids=["all NULL", "all the same", "one", "all different"],
)
async def test_each_row_has_its_values_whatever_the_others_have(things: Lane, texts: tuple[str | None, ...]) -> None:
    written = [row(name, version=len(name), text=text) for name, text in zip(NAMES, texts, strict=False)]

    await things.run(lambda tx: tx.execute(INSERT.of(written)), budget_s=10)

    found = await things.read(lambda tx: tx.fetch(ALL), budget_s=10)
    assert found == [(name, 1, 0, text, 0) for name, text in zip(NAMES, texts, strict=False)]


async def test_a_row_keeps_the_columns_that_its_change_does_not_name(things: Lane) -> None:
    async def work(tx: Transaction) -> None:
        await tx.execute(INSERT.of([row(name) for name in NAMES]))
        changed = [
            {"thing_id": "a", "was": 1, "version": 2, "text": "new"},
            {"thing_id": "b", "was": 1, "version": 2, "done": True},
            {"thing_id": "c", "was": 1, "version": 7, "text": None},
        ]
        assert (await tx.execute(UPDATE.of(changed))).rowcount == 3

    await things.run(work, budget_s=10)
    found = await things.read(lambda tx: tx.fetch(ALL), budget_s=10)
    assert found == [
        ("a", 2, 0, "new", 0),
        ("b", 2, 1, row("b")["text"], 0),
        ("c", 7, 0, None, 0),
        ("d", 1, 0, row("d")["text"], 0),
    ]


async def test_a_row_that_changed_meanwhile_is_not_counted_and_a_batch_then_commits_nothing(things: Lane) -> None:
    async def fill(tx: Transaction) -> None:
        batch = Batch(tx)
        for name in NAMES:
            batch.add(INSERT, row(name))

    async def change(tx: Transaction) -> None:
        batch = Batch(tx)
        batch.add(INSERT, row("e"))
        batch.add(UPDATE, row("a", version=2, was=1, at=None))
        batch.add(UPDATE, row("b", version=3, was=2, at=None))

    await things.run(fill, budget_s=10)
    before = await things.read(lambda tx: tx.fetch(ALL), budget_s=10)
    with pytest.raises(MissedRow):
        await things.run(change, budget_s=10)
    assert await things.read(lambda tx: tx.fetch(ALL), budget_s=10) == before


async def test_a_batch_that_cannot_be_written_commits_nothing(things: Lane) -> None:
    async def work(tx: Transaction) -> None:
        batch = Batch(tx)
        batch.add(INSERT, row("a"))
        batch.add(INSERT, row("a"))

    with pytest.raises(NotCommitted) as caught:
        await things.run(work, budget_s=10)
    assert (caught.value.errno, caught.value.kind) == (1062, Kind.DATA)
    assert await things.read(lambda tx: tx.fetch(ALL), budget_s=10) == []


async def test_a_compiled_insert_writes_many_rows_as_it_writes_one(things: Lane) -> None:
    new = insert(THINGS).values(
        **bound(THINGS, "thing_id", "version", "done", "text"), at=func.utc_timestamp(literal_column("6"))
    )
    single = compile_statement(
        new.on_duplicate_key_update(version=new.inserted.version + literal_column("100 % 91"), done=literal_column("1"))
    )
    many = RepeatedRow(single)

    async def read() -> list[tuple[Any, ...]]:
        return await things.read(lambda tx: tx.fetch(ALL), budget_s=10)

    def work(tx: Transaction) -> Awaitable[object]:
        return tx.execute(many.of([row(name) for name in NAMES]))

    written = []
    for _ in range(2):  # inserted, then updated
        await things.run(work, budget_s=10)
        written.append(await read())
    assert written == [
        [(name, version, done, row(name)["text"], 0) for name in NAMES] for version, done in ((1, 0), (10, 1))
    ]
    outside = Statement("INSERT INTO things (version) VALUES (1) ON DUPLICATE KEY UPDATE version = %s", ("version",))
    for wrong in (ALL, outside):
        with pytest.raises(ValueError, match="not an INSERT"):
            RepeatedRow(wrong)


def test_a_statement_of_rows_says_what_is_missing() -> None:
    for made, reason in (
        (INSERT.of([]), "at least one row"),
        (UPDATE.of([]), "at least one row"),
        (INSERT.of([{"thing_id": "a"}]), "has no version"),
        (UPDATE.of([{"thing_id": "a", "was": 1}]), "at least one column"),
        (UPDATE.of([row("a", was=1, at=None), row("a", was=1, at=None)]), "the same key twice"),
    ):
        with pytest.raises(TypeError, match=reason):
            made.sql()
    with pytest.raises(ValueError, match="has no"):
        InsertRows(THINGS, ["nothing"])
    with pytest.raises(ValueError, match="primary key"):
        UpdateRows(THINGS, "version", ["text"])

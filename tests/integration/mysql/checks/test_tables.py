"""What a real server says about itself and its tables, to an account that may only do what the receiver may."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from sqlalchemy import Boolean, Column, Integer, MetaData, String, Table
from sqlalchemy.dialects.mysql import BIGINT, DATETIME, JSON, MEDIUMTEXT, TINYINT
from sqlalchemy.schema import CreateTable

from orbit.mysql.checks.server import Requirements, judge, read_facts
from orbit.mysql.checks.tables import TableShape, expected_shape, judge_shape, read_tables
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from tests.support.database.admin import sql
from tests.support.database.lanes import BUDGET_S, PATIENT
from tests.support.database.servers import ReceiverDSNs, receiver_accounts

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from orbit.sandbox import MySQLServer

pytestmark = pytest.mark.older_mysql

SHAPED = Table(
    "shaped",
    MetaData(),
    Column("consumer", String(64), primary_key=True),
    Column("id", String(32, collation="utf8mb4_bin"), primary_key=True),
    Column("body", MEDIUMTEXT(), nullable=True),
    Column("n", BIGINT(unsigned=True), nullable=False),
    Column("i", Integer, nullable=False),
    Column("flag", Boolean, nullable=False),
    Column("tiny", TINYINT(1), nullable=False),
    Column("at", DATETIME(fsp=6), nullable=False),
    Column("doc", JSON, nullable=True),
    mysql_engine="InnoDB",
    mysql_charset="utf8mb4",
    mysql_collate="utf8mb4_0900_bin",
)


@pytest.fixture(scope="module")
def receiver_dsns(mysql: MySQLServer) -> Iterator[ReceiverDSNs]:
    database = mysql.create_database("receiver")
    yield receiver_accounts(mysql, database)
    mysql.drop_database(database)


@pytest.fixture
async def lane(receiver_dsns: ReceiverDSNs) -> AsyncIterator[Lane]:
    """A lane of the account with SELECT, INSERT and UPDATE; the table is there."""
    async with Lane(receiver_dsns.admin, PATIENT) as admin:
        await admin.define(Statement("DROP TABLE IF EXISTS shaped, other"), budget_s=BUDGET_S)
        await admin.define(CreateTable(SHAPED), budget_s=BUDGET_S)
    async with Lane(receiver_dsns.run, PATIENT) as made:
        yield made


async def _read(lane: Lane) -> dict[str, TableShape]:
    return await lane.read(lambda tx: read_tables(tx, ["shaped", "absent"]), budget_s=BUDGET_S)


async def test_the_server_of_the_tests_meets_the_requirements(lane: Lane, mysql: MySQLServer) -> None:
    facts = await lane.read(read_facts, budget_s=BUDGET_S)
    assert judge(facts, Requirements()) == []
    assert facts["version"] == mysql.version


async def test_a_table_made_from_core_has_the_shape_expected_from_core(lane: Lane) -> None:
    assert await _read(lane) == {"shaped": expected_shape(SHAPED)}


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ("ALTER TABLE shaped MODIFY n BIGINT NOT NULL", "shaped.n type is bigint, needed: bigint unsigned"),
        ("ALTER TABLE shaped DROP COLUMN doc", "shaped.doc is absent, needed: present"),
        (
            "ALTER TABLE shaped ADD COLUMN extra INT NOT NULL",
            "shaped.extra is an added column without a default, needed: a default, or NULL allowed",
        ),
        (
            "ALTER TABLE shaped MODIFY consumer VARCHAR(64) COLLATE utf8mb4_0900_ai_ci NOT NULL",
            "shaped.consumer collation is utf8mb4_0900_ai_ci, needed: utf8mb4_0900_bin",
        ),
        (
            "ALTER TABLE shaped MODIFY consumer VARCHAR(64) CHARACTER SET ascii COLLATE ascii_bin NOT NULL",
            "shaped.consumer collation is ascii_bin, needed: utf8mb4_0900_bin",
        ),
        ("ALTER TABLE shaped ADD UNIQUE KEY (i)", "shaped unique key is (i), needed: none such"),
        ("ALTER TABLE shaped ADD UNIQUE KEY ((i + 1))", "shaped unique key is ((`i` + 1)), needed: none such"),
        (
            "ALTER TABLE shaped DROP PRIMARY KEY, ADD PRIMARY KEY (consumer, id(16))",
            "shaped primary key is (consumer, id(16)), needed: (consumer, id)",
        ),
        (
            "ALTER TABLE shaped DROP PRIMARY KEY, ADD PRIMARY KEY (id, consumer)",
            "shaped primary key is (id, consumer), needed: (consumer, id)",
        ),
        ("ALTER TABLE shaped ENGINE = MyISAM", "shaped engine is MyISAM, needed: InnoDB"),
        ("DROP TABLE shaped", "shaped is absent, needed: a table"),
    ],
)
async def test_a_table_that_was_changed_is_found_out(
    lane: Lane, receiver_dsns: ReceiverDSNs, change: str, problem: str
) -> None:
    await sql(receiver_dsns.admin, change)
    found = judge_shape({"shaped": expected_shape(SHAPED)}, await _read(lane))
    assert ([str(one) for one in found.breaking], found.unwelcome, found.harmless) == ([problem], (), ())


async def test_a_view_under_a_tables_name_is_called_a_view(lane: Lane, receiver_dsns: ReceiverDSNs) -> None:
    await sql(receiver_dsns.admin, "RENAME TABLE shaped TO other")
    await sql(receiver_dsns.admin, "CREATE VIEW shaped AS SELECT * FROM other")
    (problem,) = judge_shape({"shaped": expected_shape(SHAPED)}, await _read(lane)).breaking
    await sql(receiver_dsns.admin, "DROP VIEW shaped")
    assert str(problem) == "shaped is a view, needed: a table"


async def test_a_foreign_key_is_found_out(lane: Lane, receiver_dsns: ReceiverDSNs) -> None:
    await sql(receiver_dsns.admin, "CREATE TABLE other (i INT PRIMARY KEY)")
    await sql(receiver_dsns.admin, "ALTER TABLE shaped ADD CONSTRAINT fk FOREIGN KEY (i) REFERENCES other (i)")
    found = judge_shape({"shaped": expected_shape(SHAPED)}, await _read(lane))
    assert [str(problem) for problem in found.unwelcome] == ["shaped foreign key is fk, needed: none"]
    assert found.breaking == ()


@pytest.mark.parametrize(
    ("change", "name"),
    [
        ("ADD COLUMN extra INT", "added column shaped.extra"),
        ("ADD COLUMN extra INT NOT NULL DEFAULT 0", "added column shaped.extra"),
        ("ADD COLUMN extra VARCHAR(9) NOT NULL DEFAULT ''", "added column shaped.extra"),
        ("ADD COLUMN extra VARCHAR(36) NOT NULL DEFAULT (CONCAT('a', 'b'))", "added column shaped.extra"),
        ("ADD COLUMN extra TIMESTAMP NOT NULL DEFAULT NOW() ON UPDATE NOW()", "added column shaped.extra"),
        ("ADD COLUMN extra INT AS (i + 1) VIRTUAL NOT NULL", "added column shaped.extra"),
        ("ADD COLUMN extra INT AS (i + 1) STORED NOT NULL", "added column shaped.extra"),
        ("ADD COLUMN extra INT NOT NULL AUTO_INCREMENT, ADD KEY ix (extra)", "added column shaped.extra"),
        ("ADD COLUMN extra INT NOT NULL DEFAULT 1 INVISIBLE", "added column shaped.extra"),
        ("MODIFY i INT NULL", "NULL allowed in shaped.i"),
        ("MODIFY body LONGTEXT", "wider type longtext of shaped.body"),
        ("MODIFY consumer VARCHAR(99) NOT NULL", "wider type varchar(99) of shaped.consumer"),
        ("ADD KEY ix (i)", "added index shaped.ix"),
        ("ADD FULLTEXT KEY ix (body)", "added index shaped.ix"),
    ],
)
async def test_what_was_added_or_widened_does_no_harm(
    lane: Lane, receiver_dsns: ReceiverDSNs, change: str, name: str
) -> None:
    await sql(receiver_dsns.admin, f"ALTER TABLE shaped {change}")
    found = judge_shape({"shaped": expected_shape(SHAPED)}, await _read(lane))
    assert (found.breaking, found.unwelcome) == ((), ())
    assert name in found.harmless


async def test_a_trigger_is_seen_by_an_account_that_may_see_triggers(lane: Lane, receiver_dsns: ReceiverDSNs) -> None:
    await sql(receiver_dsns.admin, "CREATE TRIGGER tr BEFORE INSERT ON shaped FOR EACH ROW SET NEW.i = 1")
    # The receiver's own account may not: information_schema hides them. See orbit/mysql/checks/tables.py.
    assert (await _read(lane))["shaped"].triggers == frozenset()
    async with Lane(receiver_dsns.admin, PATIENT) as admin:
        found = judge_shape({"shaped": expected_shape(SHAPED)}, await _read(admin))
    assert found.harmless == ("added trigger shaped.tr",)

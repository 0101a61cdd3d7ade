"""A list of parameters leaves the same rows as its members one by one."""

import random

import pytest
import sqlalchemy as sa
from sqlalchemy import bindparam
from sqlalchemy.dialects.mysql import insert

from receiver import testing
from tests.support.receiver.fixtures.notes_table import apply

pytestmark = pytest.mark.lowest

TOTALS = sa.table("totals", sa.column("id"), sa.column("n"), sa.column("note"))
INSERT = "INSERT INTO totals (id, n, note) VALUES (:id, :n, :note)"
UPSERT = f"{INSERT} ON DUPLICATE KEY UPDATE"
CORE = insert(TOTALS)
MONTH = "note = DATE_FORMAT('2026-05-17', '%Y-%m')"
SELECT = "SELECT id, n, note FROM totals ORDER BY id"

NOTES = [None, "", "100%", "%s", "%%", "%(n)s", "it's", "\\", "), (", "结果 🙂", " ON DUPLICATE KEY UPDATE "]
HEADS = ["INSERT INTO totals", "insert ignore `totals`", "/* 5% */ INSERT /* VALUES (:n) */ INTO totals"]
SOURCES = [
    "(id, n, note) VALUES (:id, :n, :note)",
    "(note, id, n)value(:note,:id,:n)",
    "VALUES ( :id, -- 5%, it's\n :n, :note )",
    "VALUES (:id, :n % 2, '%')",
    "VALUES (:id, :n, :note), (:id + 1, :n, :note)",
    "SET id = :id, n = :n, note = :note",
]
ASSIGNMENTS = [
    MONTH,
    "n = totals.n + :n",
    "n = totals.n * 2 % 7 + {n}",
    "note = :note",
    "note = CONCAT_WS('%%', totals.note, {note})",
    "note = IF(totals.note LIKE '1%', 'VALUES (1)', :note)",
    "n = (SELECT totals.n + 1)",
    "n = FLOOR(RAND(7) * 100)",
]
WHOLE_STATEMENTS = [
    INSERT.replace("INSERT", "REPLACE"),
    INSERT.replace("INSERT", "INSERT IGNORE"),
    "INSERT IGNORE INTO totals SELECT :id, COUNT(*), :note FROM totals -- not VALUES (:n)",
    "UPDATE totals SET n = n % 3 + :n, note = :note WHERE id = :id",
    CORE.on_duplicate_key_update(n=TOTALS.c.n + CORE.inserted.n, note=CORE.inserted.note),
    CORE.on_duplicate_key_update(n=TOTALS.c.n % 3 + 1, note="50%"),
    CORE.on_duplicate_key_update(note=sa.text("DATE_FORMAT('2026-05-17', '%Y-%m')")),
]


@pytest.fixture
async def lane(receiver):
    await receiver.sql("CREATE TABLE totals (id INT PRIMARY KEY, n INT, note MEDIUMTEXT)")
    await receiver.sql("INSERT INTO totals VALUES (1, 10, 'old'), (2, 20, 'old')")
    return receiver.lane(receiver.dsns.admin)


async def in_handler(lane, function):
    """Return what a plain function returns when it gets a handler's transaction."""
    returned = []
    await apply(lane, lambda tx, _: returned.append(function(tx)))
    return returned[0]


def random_statement(dice):
    if dice.random() < 0.3:
        return dice.choice(WHOLE_STATEMENTS)
    alias, n, note = dice.choice([("", "VALUES(n)", "VALUES(note)"), ("AS new", "new.n", "new.note")])
    assignments = ", ".join(dice.sample(ASSIGNMENTS, dice.randint(1, 2))).format(n=n, note=note)
    end = dice.choice(["", ";", " -- 5%"])
    return f"{dice.choice(HEADS)} {dice.choice(SOURCES)} {alias} ON DUPLICATE KEY UPDATE {assignments}{end}"


def executable(statement):
    return sa.text(statement) if isinstance(statement, str) else statement


WAYS = {
    "execute": lambda tx, statement, rows: tx.execute(statement, rows),
    "connection": lambda tx, statement, rows: tx.connection.execute(executable(statement), rows).rowcount,
    "session": lambda tx, statement, rows: tx.session.execute(executable(statement), rows).rowcount,
}


@pytest.mark.older_mysql
@pytest.mark.parametrize("way", WAYS)
async def test_a_list_equals_its_members(lane, way):
    dice = random.Random(way)

    def effect(tx, statement, calls):
        savepoint = tx.session.begin_nested()
        count = sum(WAYS[way](tx, statement, parameters) for parameters in calls)
        rows = tx.fetch(SELECT)
        savepoint.rollback()
        return count, rows

    def compare(tx):
        differences = []
        for _ in range(150):
            statement = random_statement(dice)
            rows = [
                {"id": dice.randint(1, 4), "n": dice.randint(1, 2), "note": dice.choice(NOTES)}
                for _ in range(dice.randint(2, 6))
            ]
            together, one_by_one = effect(tx, statement, [rows]), effect(tx, statement, rows)
            if together != one_by_one:
                differences.append((statement, rows, together, one_by_one))
        return differences

    assert await in_handler(lane, compare) == []


@pytest.mark.usefixtures("lane")
@pytest.mark.parametrize(
    ("assignment", "expected"),
    [(MONTH, [(10, "2026-05"), (20, "2026-05")]), ("n = n + :n", [(11, "old"), (22, "old")])],
    ids=["a percent sign", "a parameter"],
)
async def test_the_update_clause_is_formatted(receiver, assignment, expected):
    async def handler(tx, _):
        await tx.execute(f"{UPSERT} {assignment}", [{"id": n, "n": n, "note": ""} for n in (1, 2)])

    await testing.apply(handler, testing.make_event(), dsn=receiver.dsns.admin.render(), timeout_s=60)
    assert [(row["n"], row["note"]) for row in await receiver.sql(SELECT)] == expected


def count_inserts(tx, statement, rows):
    """Run a statement, and return how many INSERTs the server has got for it."""
    status = "SHOW SESSION STATUS LIKE 'Com_insert'"
    ((_, before),) = tx.fetch(status)
    assert tx.execute(statement, rows) == len(rows)
    ((_, after),) = tx.fetch(status)
    return int(after) - int(before)


async def test_rows_with_the_same_update_clause_share_a_statement(lane):
    statements = [
        INSERT,
        CORE,
        f"{UPSERT} n = n + VALUES(n), {MONTH}",
        f"{UPSERT} n = n + :n",
        f"{INSERT} AS new (a, b, c) ON DUPLICATE KEY UPDATE n = n + b",
        CORE.on_duplicate_key_update(n=TOTALS.c.n + CORE.inserted.n, note="50%"),
    ]

    def count(tx, statement):
        tx.execute("DELETE FROM totals")
        return count_inserts(tx, statement, [{"id": key, "n": 1, "note": note} for key, note in enumerate(NOTES)])

    assert await in_handler(lane, lambda tx: [count(tx, statement) for statement in statements]) == [1] * 6


async def test_a_long_list_is_split_by_its_bytes(lane):
    rows = [{"id": key, "n": 1, "note": "结" * 150_000} for key in range(3, 8)]
    assert await in_handler(lane, lambda tx: count_inserts(tx, f"{UPSERT} {MONTH}", rows)) == 3


async def test_a_column_that_the_first_dict_lacks_is_written(lane):
    def write(tx):
        return tx.execute(CORE, [{"id": 3}, {"id": 4, "n": 40}, {"id": 5, "other": 1}]), tx.fetch(SELECT)[2:]

    assert await in_handler(lane, write) == (3, [(3, None, None), (4, 40, None), (5, None, None)])


async def test_a_later_dict_overrides_the_default_of_a_parameter(lane):
    def write(tx):
        tx.execute(CORE.values(n=bindparam("amount", 7)), [{"id": 3}, {"id": 4, "amount": 40}])
        return tx.fetch(SELECT)[2:]

    assert await in_handler(lane, write) == [(3, 7, None), (4, 40, None)]


async def test_fetch_returns_the_rows_for_each_dict(lane):
    query = "SELECT n FROM totals WHERE id = :id"
    assert await in_handler(lane, lambda tx: tx.fetch(query, [{"id": 2}, {"id": 1}])) == [(20,), (10,)]

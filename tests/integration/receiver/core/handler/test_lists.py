"""A list of parameters leaves the same rows as its members one by one."""

import itertools
import random
from collections import Counter

import pytest
import sqlalchemy as sa
from sqlalchemy import bindparam
from sqlalchemy.dialects.mysql import insert
from sqlalchemy.orm import registry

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
    "n = LAST_INSERT_ID(totals.n + 1)",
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
@pytest.mark.parametrize("way", [pytest.param(way, marks=() if way == "execute" else pytest.mark.long) for way in WAYS])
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


def count_inserts(tx, statement, rows, expected_count=None):
    """Run a statement, and return how many INSERTs the server has got for it."""
    tx.execute("DO 0")  # the first statement takes along the INSERT that locks the turn
    status = "SHOW SESSION STATUS LIKE 'Com_insert'"
    ((_, before),) = tx.fetch(status)
    assert tx.execute(statement, rows) == (expected_count or len(rows))
    ((_, after),) = tx.fetch(status)
    return int(after) - int(before)


async def test_rows_with_the_same_update_clause_share_a_statement(lane):
    statements = [
        INSERT,
        CORE,
        f"{UPSERT} n = n + VALUES(n), {MONTH}",
        f"{UPSERT} n = n + :n",
        f"{UPSERT} n = RAND(), note = (SELECT @note)",
        f"{INSERT} AS new (a, b, c) ON DUPLICATE KEY UPDATE n = n + b",
        CORE.on_duplicate_key_update(n=TOTALS.c.n + CORE.inserted.n, note="50%"),
    ]

    def count(tx, statement):
        tx.execute("DELETE FROM totals")
        return count_inserts(tx, statement, [{"id": key, "n": 1, "note": note} for key, note in enumerate(NOTES)])

    assert await in_handler(lane, lambda tx: [count(tx, statement) for statement in statements]) == [1] * 7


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


async def test_an_empty_list_writes_nothing(lane):
    statements = [
        INSERT,
        CORE,
        CORE.values(id=3),
        CORE.values(id=1).on_duplicate_key_update(n=0),
        TOTALS.update(),
        TOTALS.update().values(n=TOTALS.c.n + bindparam("amount", 1)),
    ]

    def write(tx):
        return {tx.execute(statement, rows) for statement in statements for rows in ([], iter([]))}, tx.fetch(SELECT)

    assert await in_handler(lane, write) == ({0}, [(1, 10, "old"), (2, 20, "old")])


async def test_a_statement_without_parameters_runs_once(lane):
    calls = [
        ("INSERT INTO totals (id) VALUES (3)", []),
        (CORE.values(id=4), ()),
        (CORE.values([{"id": 5}]), []),
        (CORE.from_select(["id"], sa.select(sa.literal(6))), []),
        (TOTALS.update().where(TOTALS.c.id == 1).values(n=0), []),
        (TOTALS.delete().where(TOTALS.c.id.in_([2])), []),
    ]

    def write(tx):
        return [tx.execute(*call) for call in calls], tx.fetch(sa.select(TOTALS.c.n).order_by("id").limit(1), [])

    assert await in_handler(lane, write) == ([1] * 6, [(0,)])


@pytest.mark.older_mysql
@pytest.mark.parametrize(
    ("verb", "first_names", "most_inserts"),
    [("INSERT", [], 2), ("INSERT", [7, 7], 40), ("INSERT IGNORE", [7, 7], 40)],
    ids=["new keys", "a new key twice", "with IGNORE"],
)
async def test_an_upsert_that_asks_for_its_id(receiver, lane, verb, first_names, most_inserts):
    await receiver.sql("CREATE TABLE tags (id SERIAL, name INT UNIQUE, uses INT DEFAULT 1)")
    upsert = f"{verb} tags (name) VALUES (:name) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id), uses = uses + 1"
    names = [*first_names, *range(900, 0, -1), 8]

    def write(tx):
        count = 2 * len(names) - len(set(names))
        inserts = count_inserts(tx, upsert, [{"name": name} for name in names], count)
        last = tx.fetch("SELECT name FROM tags WHERE id = LAST_INSERT_ID()")
        return inserts, last, tx.fetch("SELECT name, uses FROM tags ORDER BY id")

    inserts, last, stored = await in_handler(lane, write)
    assert (last, stored) == ([(8,)], list(Counter(names).items()))
    assert inserts <= most_inserts


class Doubled(sa.TypeDecorator):
    impl = sa.Integer
    cache_ok = True

    def process_bind_param(self, value, _dialect):
        return value * 2


def optional_column(name, definition, value=5, *, kind=sa.Integer, default=None, make=insert, inserts=1):
    return pytest.param(definition, sa.Column("extra", kind, default=default), value, make, inserts, id=name)


def insert_of_model(table):
    return insert(registry().map_imperatively(type("Item", (), {}), table))


@pytest.mark.older_mysql
@pytest.mark.parametrize(
    ("definition", "column", "value", "make", "inserts"),
    [
        optional_column("the server's default", "INT DEFAULT 7", None),
        optional_column("a model", "INT NOT NULL DEFAULT 7", make=insert_of_model),
        optional_column("JSON", "JSON DEFAULT (JSON_ARRAY())", {"a": "%"}, kind=sa.JSON),
        optional_column("a custom type", "INT", kind=Doubled),
        optional_column("a constant", "INT", kind=Doubled, default=7),
        optional_column("a function", "INT", default=itertools.cycle([1, 2, 3]).__next__),
        optional_column("values", "INT", default=7, make=lambda table: insert(table).values(extra=8)),
        optional_column("an upsert", "INT", make=lambda table: insert(table).on_duplicate_key_update(n=0)),
        optional_column("the context", "INT", default=lambda context: context.get_current_parameters()["n"], inserts=6),
        optional_column("an expression", "INT", default=sa.func.abs(-7), inserts=6),
        optional_column("another column", "INT DEFAULT (n + 1)", inserts=6),
        optional_column("a trigger", "INT NOT NULL", inserts=6),
    ],
)
async def test_dicts_with_an_optional_key(receiver, lane, definition, column, value, make, inserts):
    await receiver.sql(f"CREATE TABLE items (id SERIAL, extra {definition}, n INT)")
    if definition.endswith("NOT NULL"):
        await receiver.sql("CREATE TRIGGER fill BEFORE INSERT ON items FOR EACH ROW SET NEW.extra = NEW.n")
    key = sa.Column("id", sa.Integer, primary_key=True)
    statement = make(sa.Table("items", sa.MetaData(), key, column, sa.Column("n", sa.Integer)))
    rows = [{"n": n, "extra": value} if n % 2 else {"n": n} for n in range(6)]

    def write(tx):
        for row in rows:
            tx.connection.execute(statement, row)
        return count_inserts(tx, statement, rows), tx.fetch("SELECT n, extra FROM items ORDER BY id")

    sent, stored = await in_handler(lane, write)
    assert (sent, stored[6:]) == (inserts, stored[:6])


async def test_dicts_with_an_optional_id(receiver, lane):
    await receiver.sql("ALTER TABLE totals MODIFY id INT AUTO_INCREMENT")
    rows = [{"n": 1}, {"id": 50, "n": 2}, {"n": 3}, {"id": 9, "n": 4}, {"n": 5}]

    def write(tx):
        return count_inserts(tx, CORE, rows), tx.fetch("SELECT id FROM totals WHERE id > 2 ORDER BY n")

    assert await in_handler(lane, write) == (1, [(3,), (50,), (51,), (9,), (52,)])

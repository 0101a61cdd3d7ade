"""Steps with SQL that runs both as text and on a raw cursor. `db` has `execute`, `fetch` and `savepoint`."""

from contextlib import suppress
from datetime import timedelta

from tests.support.differential.functions import Steps, attempt
from tests.support.differential.values import BYTES, TEXTS, UNFIT, VALUES, WITH_ZONE, rows

STEPS = Steps()
INTO = "INTO things (code, n, note) VALUES (:code, :n, :note)"
INSERT = f"INSERT {INTO}"
UPSERT = f"{INSERT} ON DUPLICATE KEY UPDATE"


# Values.


@STEPS.add(VALUES)
def value(db, dice, case):
    column, values = case
    for value in values:
        yield attempt(db, db.execute, f"INSERT INTO things ({column}) VALUES (:value)", {"value": value})
        yield attempt(db, db.fetch, f"SELECT id, {column} FROM things WHERE {column} <=> :value", {"value": value})


@STEPS.add({"long": timedelta(hours=30), "negative": timedelta(minutes=-30, microseconds=-1)})
def duration(db, dice, case):
    yield db.fetch("SELECT CAST(CAST(:value AS TIME(6)) AS CHAR)", {"value": case})


@STEPS.add()
def time_beyond_a_day(db, dice):
    yield attempt(db, db.fetch, "SELECT TIME '30:00:00'")
    yield attempt(db, db.fetch, "SELECT 'goes on'")


@STEPS.add()
def in_list(db, dice):
    for notes in (["NEW", *TEXTS], ("100%",)):
        yield attempt(db, db.fetch, "SELECT id FROM things WHERE note IN :notes", {"notes": notes})


@STEPS.add()
def result_types(db, dice):
    yield db.fetch("SELECT 1e0, 1.10, ~0, b'101', X'FF', NULL, DATE '2030-01-02', JSON_ARRAY('é'), POINT(1, 2)")


@STEPS.add()
def comments(db, dice):
    yield db.execute("/* it's; */ UPDATE things SET note = 'a;b' -- why; not\n WHERE id = 1;")
    yield db.fetch("(SELECT /*+ NO_ICP(things) */ note AS `a;b` FROM things WHERE id % 2 = 1) # it's")


# Lists of parameters.

LISTS = {
    "IGNORE": f"INSERT IGNORE {INTO}",
    "REPLACE": f"REPLACE {INTO}",
    "a duplicate": INSERT,
    "upsert": f"{UPSERT} n = n + VALUES(n)",
    "upsert with an alias": f"{INSERT} AS new ON DUPLICATE KEY UPDATE n = things.n + new.n",
    "upsert with a parameter": f"{UPSERT} n = n + :n",
    "upsert with a percent sign": f"{UPSERT} note = DATE_FORMAT('2030-01-31', '%Y-%m')",
    "upsert with LAST_INSERT_ID": f"{UPSERT} id = LAST_INSERT_ID(id)",
    "an expression": "INSERT INTO things (n, note) VALUES (:n + 1, CONCAT(:note, '%'))",
    "INSERT SET": "INSERT INTO things SET n = :n, note = :note",
    "INSERT SELECT": "INSERT INTO things (n, note) SELECT COUNT(*), :note FROM things",
    "UPDATE": "UPDATE things SET n = n + :n, note = :note WHERE code = :code",
    "a comment at the end": "UPDATE things SET note = :note WHERE code = :code -- it's last",
    "semicolons": "UPDATE things /* a; b */ SET note = :note WHERE code = :code;",
    "DELETE": "DELETE FROM things WHERE code = :code AND n <= :n",
}


@STEPS.add(LISTS)
def many(db, dice, case):
    old = rows(dice, 2)
    yield db.execute(INSERT, old)
    parameters = [*old, old[0] | {"n": 9}, *rows(dice, dice.randint(1, 4))]
    dice.shuffle(parameters)
    yield attempt(db, db.execute, case, parameters)
    yield db.fetch("SELECT LAST_INSERT_ID()")


@STEPS.add()
def empty_list(db, dice):
    yield attempt(db, db.execute, INSERT, [])


# What MySQL remembers between two statements. The second one has a value with a semicolon.

NOTE = {"note": "by card; thanks"}


@STEPS.add(also_alone=True)
def row_count(db, dice):
    yield db.execute("UPDATE things SET n = n + 1 WHERE id = 1")
    yield db.execute("INSERT INTO things (note) SELECT :note FROM DUAL WHERE ROW_COUNT() > 0", NOTE)
    yield db.execute("UPDATE things SET n = n")
    yield db.fetch("SELECT ROW_COUNT()")
    yield db.execute(INSERT, rows(dice, 3))
    yield db.fetch("SELECT ROW_COUNT()")


@STEPS.add(also_alone=True)
def row_count_before_a_zone(db, dice):
    yield db.execute("UPDATE things SET n = n + 1 WHERE id = 1")
    yield db.fetch("SELECT ROW_COUNT() FROM things WHERE id = 1 AND NOT stamp <=> :at", {"at": WITH_ZONE})


@STEPS.add(also_alone=True)
def last_insert_id(db, dice):
    (row,) = rows(dice, 1)
    yield db.execute(INSERT, row)
    yield db.execute("INSERT INTO things (n, note) VALUES (LAST_INSERT_ID(), :note)", NOTE)
    yield attempt(db, db.execute, INSERT, row)
    yield db.fetch("SELECT LAST_INSERT_ID()")
    yield db.execute("UPDATE things SET n = LAST_INSERT_ID(n + 10) WHERE id = 1")
    yield db.fetch("SELECT LAST_INSERT_ID()")


@STEPS.add(also_alone=True)
def found_rows(db, dice):
    yield db.fetch("SELECT SQL_CALC_FOUND_ROWS id FROM things ORDER BY id LIMIT 1")
    yield db.fetch("SELECT FOUND_ROWS(), :note", NOTE)


@STEPS.add(also_alone=True)
def warnings(db, dice):
    for query in ("SELECT @@warning_count, ';'", "SHOW WARNINGS;"):
        yield db.execute("INSERT IGNORE INTO things (id) VALUES (1), (2)")
        yield db.fetch(query)


@STEPS.add()
def variables(db, dice):
    yield db.execute("SET @rank = 0, @note = :note", {"note": dice.choice(TEXTS)})
    yield db.execute("UPDATE things SET n = (@rank := @rank + 1), note = @note WHERE id <= 3 ORDER BY id")
    yield db.execute("SELECT MAX(n) INTO @most FROM things")
    yield attempt(db, db.execute, "INSERT INTO things (id) VALUES (1)")
    yield db.fetch("SELECT @rank, @note, @most, :note", NOTE)


# The settings of the connection.


@STEPS.add(UNFIT)
def unfit(db, dice, case):
    column, value = case
    insert = f"INSERT INTO things ({column}) VALUES (:value)"
    yield attempt(db, db.execute, insert, {"value": value})
    yield attempt(db, db.execute, insert, [{"value": value}] * 2)


QUERIES = {
    "collation": [
        "SELECT id FROM things WHERE code = CAST(7 AS CHAR)",
        "SELECT COLLATION('a'), 'a' = 'A', 'a' = 'a ', '😀' = '😁'",
    ],
    "sql_mode": [
        r"""SELECT "code", 'a\nb', '1' || '0' FROM things WHERE id = 1""",
        "SELECT code, COUNT(*) FROM things WHERE id < 0 GROUP BY n",
        "SELECT @@sql_mode",
    ],
    "time zone": ["SELECT FROM_UNIXTIME(86400), TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), NOW())"],
    "formats": ["SELECT 1 / 3, WEEK('2024-01-01'), MONTHNAME('2024-03-01'), HEX(AES_ENCRYPT('text', 'key'))"],
    "GROUP_CONCAT": ["SELECT LENGTH(GROUP_CONCAT(REPEAT('x', 1000))) FROM things WHERE id <= 3"],
    "foreign keys": ["SELECT @@foreign_key_checks"],
    "isolation": ["SELECT @@transaction_isolation"],
}


@STEPS.add(QUERIES)
def setting(db, dice, case):
    for query in case:
        yield attempt(db, db.fetch, query)


@STEPS.add()
def quoting(db, dice):
    yield db.execute("INSERT INTO things (note) VALUES (:note)", [{"note": note} for note in TEXTS])
    yield db.execute("INSERT INTO things (data) VALUES (:data)", [{"data": data} for data in BYTES])


# Errors.

ERRORS = {
    "syntax": "SELECT FROM",
    "no table": "SELECT * FROM nothing",
    "no column": "SELECT nothing FROM things",
    "invalid JSON": "UPDATE things SET doc = '{'",
    "overflow": "SELECT ~0 + 1",
    "CHECK": "UPDATE things SET price = -5",
    "no default": "INSERT INTO labels () VALUES ()",
}


@STEPS.add(ERRORS)
def error(db, dice, case):
    yield attempt(db, db.execute, case)


@STEPS.add()
def error_without_savepoint(db, dice):
    with suppress(Exception):
        db.execute("INSERT INTO things (id) VALUES (1)")
    yield db.execute(INSERT, rows(dice, 1))


@STEPS.add()
def set_session(db, dice):
    yield db.execute("SET SESSION sql_notes = 1")

"""Steps with a raw cursor: the driver's under SQLAlchemy, or Django's. `db` is a `RawCursor`."""

import re
from contextlib import suppress

from tests.support.differential.functions import Steps, attempt, caught
from tests.support.differential.values import BAD_UPDATES, FAILING_UPDATE, GOOD_UPDATES, TEXTS, at_each_position, rows

STEPS = Steps()
INSERT = "INSERT INTO things (code, n, note) VALUES (%s, %s, %s)"
DUPLICATE = "INSERT INTO things (id) VALUES (1)"


class RawCursor:
    """Has one cursor, and runs the SQL of `sql_steps` on it."""

    def __init__(self, db):
        self.cursor, self.savepoint = db.cursor(), db.savepoint
        self.driver, self.driver_connection = db.driver, db.driver_connection

    def execute(self, sql, parameters=None):
        if parameters is not None:
            sql = re.sub(r":(\w+)", r"%(\1)s", sql.replace("%", "%%"))
        run = self.cursor.executemany if isinstance(parameters, list) else self.cursor.execute
        count = run(sql, parameters)
        return count if count is None else (count, self.cursor.rowcount, self.cursor.lastrowid)

    def fetch(self, sql, parameters=None):
        self.execute(sql, parameters)
        return self.cursor.fetchall()


def tuples(dice, count):
    return [tuple(row.values()) for row in rows(dice, count)]


@STEPS.add()
def fetching(db, dice):
    yield db.cursor.execute("SELECT id, note AS `é` FROM things ORDER BY id")
    yield [column[:2] for column in db.cursor.description]
    yield db.cursor.fetchone(), db.cursor.fetchmany(1), list(db.cursor), db.cursor.fetchone(), db.cursor.nextset()
    yield db.cursor.execute("DELETE FROM things WHERE id < 0")
    yield db.cursor.description, db.cursor.fetchone(), list(db.cursor.fetchall())


@STEPS.add()
def percent_signs(db, dice):
    note = dice.choice(TEXTS)
    for arguments in (["SELECT '%', '%%'"], ["SELECT '%%'", ()], ["SELECT '%%', %s", [note]], [b"SELECT '%'"]):
        db.cursor.execute(*arguments)
        yield db.cursor.fetchall()


@STEPS.add({"list": list, "tuple": tuple, "iterator": iter})
def executemany(db, dice, case):
    yield db.cursor.executemany(INSERT, case(tuples(dice, dice.randint(1, 5)))), db.cursor.lastrowid
    yield db.cursor.executemany("UPDATE things SET note = %s WHERE id = 1", case([note] for note in TEXTS))


@STEPS.add(BAD_UPDATES)
def error_in_list(db, dice, case):
    for parameters in at_each_position(case, GOOD_UPDATES):
        yield caught(db.execute, FAILING_UPDATE, parameters)
        yield db.fetch("SELECT n, price FROM things WHERE id <= 3")


@STEPS.add()
def list_of_queries(db, dice):
    yield db.fetch("SELECT id, SEC_TO_TIME(90) FROM things WHERE id <= :id ORDER BY id", [{"id": 3}, {"id": 2}])


@STEPS.add()
def single_percent_sign_in_upsert(db, dice):
    upsert = f"{INSERT} ON DUPLICATE KEY UPDATE note = DATE_FORMAT('2030-01-31', '%Y-%m')"
    yield attempt(db, db.cursor.executemany, upsert, tuples(dice, 2) * 2)


@STEPS.add()
def missing_parameter(db, dice):
    yield attempt(db, db.cursor.execute, "SELECT %s, %s", [1])


@STEPS.add(
    {
        "ROW_COUNT": "SELECT ROW_COUNT()",
        "LAST_INSERT_ID": "SELECT LAST_INSERT_ID()",
        "warnings": "SHOW WARNINGS",
    }
)
def after_error(db, dice, case):
    db.cursor.execute(INSERT, *tuples(dice, 1))
    with suppress(Exception):
        db.cursor.execute(DUPLICATE)
    yield db.fetch(case)


@STEPS.add()
def catch_driver_error(db, dice):
    try:
        with db.savepoint(), db.driver_connection.cursor() as cursor:
            cursor.execute(DUPLICATE)
    except db.driver.IntegrityError as error:
        yield error.args

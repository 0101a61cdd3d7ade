"""Steps with `execute_later`, in whose place the application's own connection has `execute`."""

from contextlib import suppress

from tests.support.differential.functions import Steps
from tests.support.differential.sql_steps import INSERT, LISTS, NOTE
from tests.support.differential.values import BYTES, TEXTS, rows

STEPS = Steps()


@STEPS.add()
def lists(db, dice):
    for name in ("IGNORE", "REPLACE", "upsert", "INSERT SELECT", "UPDATE", "DELETE", "semicolons"):
        old = rows(dice, 2)
        db.execute_later(INSERT, old)
        db.execute_later(LISTS[name], [*old, *rows(dice, 2)])
    yield db.fetch("SELECT COUNT(*), LAST_INSERT_ID() FROM things")


@STEPS.add()
def quoting(db, dice):
    for note in TEXTS:
        values = {"note": note, "data": dice.choice(BYTES)}
        db.execute_later("INSERT INTO things (note, data) VALUES (:note, :data) # it's queued", values)
    yield "left for the next statement, or COMMIT"


@STEPS.add()
def previous_statement(db, dice):
    yield db.execute("UPDATE things SET n = n + 1 WHERE id <= 2")
    db.execute_later("INSERT INTO things (n, note) VALUES (ROW_COUNT(), :note)", NOTE)
    db.execute_later("INSERT INTO things (n) VALUES (LAST_INSERT_ID())")
    yield db.fetch("SELECT ROW_COUNT(), LAST_INSERT_ID()")


@STEPS.add()
def savepoint(db, dice):
    db.execute_later(INSERT, rows(dice, 1))
    with suppress(LookupError), db.savepoint():
        db.execute_later(INSERT, rows(dice, 2))
        raise LookupError
    yield db.fetch("SELECT COUNT(*) FROM things")

"""Run a set of handlers, each for one event. Print as JSON what each has stored, what it has seen, and how it ended.

With the argument `shapes`, run those of shapes.py instead, and print how many rows each has stored.
"""

import asyncio
import enum
import gc
import json
import os
import sys
import uuid
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import partial

import shapes
import sqlalchemy as sa
from shell import DEADLINE_S, sql
from sqlalchemy import orm
from sqlalchemy.dialects import mysql
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from orbit.mysql.errors import DatabaseError, StatementFailed
from orbit.sdk import Event
from receiver.testing import apply

INBOX = "ORBIT_RECEIVER_DSN"
NOON = datetime(2026, 1, 31, 12, 0, 0, 250000)  # noqa: DTZ001
IN_SHANGHAI = NOON.replace(tzinfo=timezone(timedelta(hours=8)))
TEXT = 'it\'s \\ 100% :name "结果" 🙂\n\0'


class Size(enum.IntEnum):
    LARGE = 3


class Level(int, enum.Enum):
    HIGH = 7


class Colour(enum.StrEnum):
    RED = "red"


class Base(orm.DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "things"
    id = orm.mapped_column(sa.Integer, primary_key=True)
    note = orm.mapped_column(sa.Text)
    number = orm.mapped_column(sa.BigInteger)
    amount = orm.mapped_column(sa.Numeric(40, 10))
    ratio = orm.mapped_column(sa.Double)
    flag = orm.mapped_column(sa.Boolean)
    moment = orm.mapped_column(mysql.DATETIME(fsp=6))
    stamp = orm.mapped_column(mysql.TIMESTAMP(fsp=6))
    day = orm.mapped_column(sa.Date)
    clock = orm.mapped_column(mysql.TIME(fsp=6))
    data = orm.mapped_column(sa.LargeBinary)
    document = orm.mapped_column(sa.JSON)
    colour = orm.mapped_column(sa.Enum(Colour))
    token = orm.mapped_column(sa.Uuid)


things = Row.__table__
defaults = sa.Table(
    "things",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("note", sa.Text, default="new", onupdate="changed"),
    sa.Column("number", sa.BigInteger),
)

PLAIN = {
    "text": ("note", TEXT),
    "None": ("note", None),
    "integer": ("number", -(2**63)),
    "IntEnum": ("number", Size.LARGE),
    "int and Enum": ("number", Level.HIGH),
    "StrEnum": ("note", Colour.RED),
    "decimal": ("amount", Decimal("12345678901234567890.10")),
    "decimal with an exponent": ("amount", Decimal("1.2345678901234567890123E+25")),
    "float": ("ratio", 0.1 + 0.2),
    "NaN": ("ratio", float("nan")),
    "bool": ("flag", True),
    "datetime": ("moment", NOON),
    "datetime with a zone": ("moment", IN_SHANGHAI),
    "timestamp": ("stamp", NOON),
    "date": ("day", date(2026, 1, 31)),
    "time": ("clock", time(1, 2, 3, 4)),
    "bytes": ("data", b"\0\xff'\\"),
    "JSON text": ("document", '{"a": [1, "结果"]}'),
}
TYPED = {
    "JSON": ("document", {"a": [1.5, None, TEXT]}),
    "JSON null": ("document", None),
    "JSON list": ("document", [1, 2]),
    "Enum": ("colour", Colour.RED),
    "UUID": ("token", uuid.UUID(int=7)),
}


async def by_string(column, value, tx, _event, see):
    see(await tx.execute(f"INSERT INTO things (id, {column}) VALUES (1, :value)", {"value": value}))
    see(await tx.fetch(f"SELECT {column} FROM things"))


async def by_core(column, value, tx, _event, see):
    see(await tx.execute(things.insert().values({"id": 1, column: value})))
    see(await tx.fetch(sa.select(things.c[column])))


async def by_orm(column, value, tx, _event, _see):
    tx.session.add(Row(id=1, **{column: value}))


HANDLERS = {
    f"{way}: {name}": partial(handler, *value)
    for way, handler, values in (
        ("string", by_string, PLAIN),
        ("Core", by_core, PLAIN | TYPED),
        ("ORM", by_orm, PLAIN | TYPED),
    )
    for name, value in values.items()
}


def handler(function):
    HANDLERS[function.__name__.replace("_", " ")] = function
    return function


@handler
async def the_event(tx, event, see):
    see((event.event_id, event.task_id, event.task_version, event.error_code))
    await tx.execute(
        "INSERT INTO things (id, note, moment, data, document) VALUES (1, :state, :at, :result, :result)",
        {"state": event.state, "at": event.occurred_at, "result": event.result},
    )


@handler
async def counts_and_lists(tx, _, see):
    see(await tx.execute("INSERT INTO things (id, number) VALUES (1, 0), (2, 0), (3, 0)"))
    see(await tx.execute("UPDATE things SET number = 0"))
    see(await tx.execute("UPDATE things SET number = 5 WHERE id IN (:ids)", {"ids": [1, 3]}))
    see(await tx.execute(things.delete().where(things.c.id.in_([3, 4]))))
    see(await tx.execute("INSERT INTO things (id) VALUES (1) ON DUPLICATE KEY UPDATE number = number + 1"))
    see(await tx.fetch("SELECT id, number % 4 FROM things ORDER BY id FOR UPDATE"))


@handler
async def upsert(tx, _, see):
    statement = mysql.insert(things).values(id=1, number=2)
    for _ in range(2):
        see(await tx.execute(statement.on_duplicate_key_update(number=things.c.number + statement.inserted.number)))


@handler
async def default_and_onupdate(tx, _, _see):
    await tx.execute(defaults.insert().values(id=1))
    await tx.execute(defaults.insert().values(id=2))
    await tx.execute(defaults.update().where(defaults.c.id == 2).values(number=1))


@handler
async def many_rows(tx, _, see):
    see(await tx.execute(things.insert(), [{"id": 1, "note": "a"}, {"id": 2, "note": "b"}]))


@handler
async def lists_as_their_members(tx, _, see):
    upsert = "INSERT INTO things (id, number) VALUES (:id, :n) ON DUPLICATE KEY UPDATE"
    rows = [{"id": 1, "n": 2}, {"id": 2, "n": 3}, {"id": 1, "n": 4}]
    see(await tx.execute(f"{upsert} number = number + :n, note = DATE_FORMAT('2026-05-17', '%Y-%m')", rows))
    see(await tx.execute(f"{upsert} id = LAST_INSERT_ID(id)", rows))
    see(await tx.fetch("SELECT LAST_INSERT_ID()"))
    see(await tx.execute(defaults.insert(), [{"id": 3}, {"id": 4, "number": 4}, {"id": 5, "note": None}]))
    see(await tx.fetch("SELECT number FROM things WHERE id = :id", [{"id": 4}, {"id": 1}]))


@handler
async def no_parameters(tx, _, see):
    see(await tx.execute(things.insert().values(id=1), ()))
    see(await tx.execute("UPDATE things SET number = 1", []))


@handler
async def queued_writes(tx, _, see):
    values = {"id": 1, "note": TEXT}
    returned = tx.execute_later("INSERT INTO things (id, note, number) VALUES (:id, :note, 1)", values)
    values["note"] = "too late"
    tx.execute_later(defaults.insert(), [{"id": 2}, {"id": 3, "number": 3}])
    tx.execute_later("UPDATE things SET number = 1 WHERE id = 1", must_match=True)
    see((returned, await tx.fetch("SELECT id, number FROM things ORDER BY id")))
    tx.execute_later(things.update().where(things.c.id == 2).values(moment=IN_SHANGHAI, document={"a": 1}))


@handler
async def a_queued_write_in_a_savepoint(tx, _, _see):
    tx.execute_later("INSERT INTO things (id) VALUES (1)")
    with suppress(LookupError):
        async with tx.session.begin_nested():
            tx.execute_later("INSERT INTO things (id) VALUES (2)")
            raise LookupError


async def failing_later(statement, parameters, tx, _event, see):
    tx.execute_later("INSERT INTO things (id) VALUES (1)")
    tx.execute_later(statement, parameters, must_match=True)
    see("queued")


for name, statement in {
    "a duplicate": "INSERT INTO things (id) VALUES (:id)",
    "a missing row": "UPDATE things SET number = 1 WHERE id = :id",
}.items():
    HANDLERS[f"{name} in the queue"] = partial(failing_later, statement, [{"id": 1}, {"id": 2}])


@handler
async def corrected_values_and_counts(tx, _, see):
    tx.execute_later("INSERT INTO things (id) VALUES (1), (2)")
    await tx.execute("UPDATE things SET clock = :clock", {"clock": timedelta(minutes=-30)})
    see(await tx.fetch("SELECT ROW_COUNT(), :text", {"text": "a;b"}))
    see(await tx.execute(things.insert().values(id=3), []))


@handler
async def a_lock(tx, _, see):
    """Receivers of two releases only wait for each other if a name has the same row in both."""
    see(await tx.lock(TEXT))
    see(await tx.fetch("SELECT consumer_name, queue_id, name FROM receiver_state WHERE name LIKE 'lock%'"))
    await tx.execute("INSERT INTO things (id) VALUES (1)")


@handler
async def the_session_changes_a_row(tx, _, see):
    await tx.connection.execute(things.insert().values(id=1, number=1, document={"a": 1}))
    row = await tx.session.get(Row, 1, with_for_update=True)
    see(row.document)
    row.number += 1


@handler
async def a_joined_session(tx, _, see):
    engine = create_async_engine(os.environ[INBOX].replace("mysql://", "mysql+aiomysql://"))
    async with tx.join(async_sessionmaker(engine)) as session:
        session.add(Row(id=1))
        await session.commit()
        await session.execute(things.insert().values(id=2))
        await session.rollback()
    see(await tx.fetch("SELECT id FROM things"))


@handler
async def the_time_zone(tx, _, see):
    see(await tx.fetch("SELECT FROM_UNIXTIME(0)"))


@handler
async def the_collation(tx, _, see):
    see(await tx.fetch("SELECT 'a' = 'A'"))


@handler
async def an_exception(tx, _, _see):
    await tx.execute("INSERT INTO things (id) VALUES (1)")
    raise LookupError


async def failing(statement, caught, tx, _event, see):
    await tx.execute("INSERT INTO things (id) VALUES (1)")
    try:
        await tx.execute(statement)
    except caught as error:
        see((error.errno, str(error.kind), error.reason))


for name, statement in {
    "a duplicate": "INSERT INTO things (id) VALUES (1)",
    "a duplicate of Core": things.insert().values(id=1),
    "a missing table": "DELETE FROM absent",
    "a wrong value": "UPDATE things SET number = 'many'",
}.items():
    for caught in (Exception, DatabaseError, StatementFailed):
        HANDLERS[f"errno of {name}, as {caught.__name__}"] = partial(failing, statement, caught)


@handler
async def a_savepoint(tx, _, see):
    await tx.execute("INSERT INTO things (id) VALUES (1)")
    try:
        async with tx.session.begin_nested():
            tx.session.add_all([Row(id=2), Row(id=1)])
    except sa.exc.IntegrityError as error:
        see((type(error).__name__, error.orig.args[0]))
        await tx.execute("UPDATE things SET number = :errno", {"errno": error.orig.args[0]})


@handler
async def a_refused_commit(tx, _, see):
    await tx.execute("INSERT INTO things (id) VALUES (1)")
    try:
        await tx.execute("COMMIT")
    except ValueError:
        see("refused")
        raise


def event_of(number):
    members = {"event_id": f"{number:032x}", "task_id": f"{number:032x}", "queue_id": "1" * 32, "task_version": "4"}
    members |= {"event_type": "task.succeeded", "state": "SUCCEEDED", "occurred_at": "2026-01-31T08:15:30.25Z"}
    return Event.parse(json.dumps(members).encode()[:-1] + b',"result":{"n":12345678901234567890.10}}')


async def outcome(number, function):
    event, calls = event_of(number), []

    async def call(tx, event):
        calls.append([])
        await function(tx, event, lambda value: calls[-1].append(repr(value)))

    sql(INBOX, "DELETE FROM things")
    try:
        await apply(call, event, dsn=os.environ[INBOX], timeout_s=DEADLINE_S)
    except Exception:
        if not calls:
            raise
        committed = False
    else:
        committed = True
    # MySQL writes the values as text, so that no driver's conversion can hide a difference.
    columns = (f"CONCAT('{one}=', {'HEX(data)' if one == 'data' else one})" for one in things.c.keys())  # noqa: SIM118
    rows = sql(INBOX, f"SELECT CONCAT_WS(' ', {', '.join(columns)}) FROM things ORDER BY id")
    return {"committed": committed, "rows": rows, "seen": calls[-1]}


async def rows_of(number, shape):
    event = event_of(number)
    with suppress(Exception):  # a release may refuse the shape, or fail with it
        await apply(shape, event, dsn=os.environ[INBOX], timeout_s=DEADLINE_S)
    gc.collect()  # a coroutine that a failed shape has left must not count against the next one
    return len(sql(INBOX, f"SELECT 1 FROM shapes WHERE event_id = '{event.event_id}'"))


async def run_shapes():
    sql(INBOX, shapes.TABLE)
    numbered = enumerate(shapes.SHAPES.items(), 1)
    print(json.dumps({name: await rows_of(number, shape) for number, (name, shape) in numbered}))


async def main():
    sql(INBOX, str(sa.schema.CreateTable(things).compile(dialect=mysql.dialect())))
    print(json.dumps({name: await outcome(number, HANDLERS[name]) for number, name in enumerate(HANDLERS, 1)}))


asyncio.run(run_shapes() if sys.argv[1:] == ["shapes"] else main())

"""An application with SQLAlchemy, and its steps with Core and the ORM."""

from decimal import Decimal
from urllib.parse import urlencode

import sqlalchemy as sa
from sqlalchemy.dialects import mysql
from sqlalchemy.orm import Session, registry
from sqlalchemy.orm.exc import StaleDataError
from sqlalchemy.util import await_only, greenlet_spawn

from tests.support.differential import later_steps, sql_steps
from tests.support.differential.functions import Steps, attempt, caught, describe_error, execute_later_of
from tests.support.differential.values import (
    BAD_UPDATES,
    BYTES,
    FAILING_UPDATE,
    GOOD_UPDATES,
    MOMENT,
    TEXTS,
    at_each_position,
    rows,
)

CORE, ORM = Steps(), Steps()

things = sa.Table(
    "things",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("code", sa.String(20)),
    sa.Column("n", sa.Integer, server_default="0"),
    sa.Column("note", sa.Text),
    sa.Column("price", sa.Numeric(20, 6)),
    sa.Column("data", sa.LargeBinary),
    sa.Column("doc", sa.JSON),
    sa.Column("moment", sa.DateTime),
    sa.Column("stamp", sa.TIMESTAMP),
    sa.Column("clock", sa.Time),
)


@registry().mapped
class Thing:
    __table__ = things


@registry().mapped
class VersionedThing:
    __table__ = things
    __mapper_args__ = {"version_id_col": things.c.n}  # noqa: RUF012 - SQLAlchemy's form


class Application:
    def __init__(self, project, driver, url):
        self._url = url
        self._dialect = {"PyMySQL": "mysql+pymysql", "mysqlclient": "mysql+mysqldb"}[driver]
        self.set_options(project.options)
        self.steps = [*sql_steps.STEPS.through("text"), *CORE.through("Core"), *ORM.through("ORM")]
        self.steps += later_steps.STEPS.through("later")
        self.kinds_of_handler = [self.plain_handler, self.async_handler]

    def set_options(self, options):
        own_url = self._url.set(drivername=self._dialect, query={"charset": "utf8mb4", **options})
        self._engine = sa.create_engine(own_url, poolclass=sa.NullPool)
        # The manual asks for this option if the application relies on the server's zone.
        zone = {} if "time_zone" in options.get("init_command", "") else {"time_zone": "DEFAULT"}
        self.receiver_dsn = f"{self._url.render_as_string(hide_password=False)}?{urlencode(options | zone)}"

    def in_own_transaction(self, function):
        with Session(self._engine) as session, session.begin():
            self._run(function, PlainTransaction(session))

    def plain_handler(self, function):
        return lambda transaction, _event: self._run(function, transaction)

    def async_handler(self, function):
        async def on_result(transaction, _event):
            await greenlet_spawn(self._run, function, AwaitingTransaction(transaction))

        return on_result

    def _run(self, function, transaction):
        function(Database(transaction, self._engine.dialect.dbapi))


class PlainTransaction:
    """What a handler gets, made of SQLAlchemy alone."""

    def __init__(self, session):
        self.session, self.connection = session, session.connection()

    def execute(self, sql, parameters=None):
        return self.connection.execute(sa.text(sql), parameters).rowcount

    def fetch(self, sql, parameters=None):
        return [tuple(row) for row in self.connection.execute(sa.text(sql), parameters)]


class AwaitingTransaction:
    """Lets the steps, which block, use an async handler's transaction from a greenlet."""

    def __init__(self, transaction):
        self._transaction = transaction
        self.session, self.connection = transaction.session.sync_session, transaction.connection.sync_connection
        if hasattr(transaction, "execute_later"):
            self.execute_later = transaction.execute_later

    def execute(self, *arguments):
        return await_only(self._transaction.execute(*arguments))

    def fetch(self, *arguments):
        return await_only(self._transaction.fetch(*arguments))


class Database:
    def __init__(self, transaction, driver):
        self.session, self.connection = transaction.session, transaction.connection
        self.execute, self.fetch = transaction.execute, transaction.fetch
        self.execute_later = execute_later_of(transaction)
        self.driver, self.driver_connection = driver, self.connection.connection
        self.cursor, self.savepoint = self.driver_connection.cursor, self.connection.begin_nested


def typed_values(dice):
    return {
        "note": dice.choice(TEXTS),
        "price": Decimal(dice.randrange(10**9)) / 1000,
        "data": dice.choice(BYTES),
        "doc": {"notes": dice.sample(TEXTS, 3)},
        "moment": MOMENT,
        "stamp": MOMENT,
        "clock": MOMENT.time(),
    }


@CORE.add()
def types(db, dice):
    values = typed_values(dice)
    yield db.connection.execute(things.insert(), values).inserted_primary_key
    for name, value in values.items():
        yield db.connection.execute(things.select().where(things.c[name] == value)).all()


@CORE.add()
def lists(db, dice):
    new = rows(dice, dice.randint(2, 6))
    yield db.connection.execute(things.insert(), new).rowcount
    yield db.connection.execute(things.insert().values(rows(dice, 3))).lastrowid
    update = things.update().where(things.c.code == sa.bindparam("key"))
    yield db.connection.execute(update, [{"key": row["code"], **typed_values(dice)} for row in new]).rowcount


@CORE.add(BAD_UPDATES)
def error_in_list(db, dice, case):
    for parameters in at_each_position(case, GOOD_UPDATES):
        yield caught(db.connection.execute, sa.text(FAILING_UPDATE), parameters)
        yield db.fetch("SELECT n, price FROM things WHERE id <= 3")


@CORE.add()
def uneven_list(db, dice):
    first, second = rows(dice, 2)
    yield db.connection.execute(things.insert(), [first, second | {"price": 1}]).rowcount
    yield attempt(db, db.connection.execute, things.insert(), [{"n": 1, "price": 1}, {"n": 2}])


@CORE.add()
def upsert(db, dice):
    insert, new = mysql.insert(things), rows(dice, 3)
    yield db.connection.execute(insert.on_duplicate_key_update(n=things.c.n + insert.inserted.n), new * 2).rowcount
    yield db.connection.execute(insert.values(new).on_duplicate_key_update(note=dice.choice(TEXTS))).rowcount


@CORE.add()
def conditions(db, dice):
    for condition in (
        things.c.note.contains("%", autoescape=True),
        things.c.note.in_(dice.sample(TEXTS, 5)),
        things.c.note.not_in([]),
        things.c.note == sa.literal(dice.choice(["end\\", "100%"]), literal_execute=True),
        things.c.id % 2 == 0,
    ):
        yield db.connection.execute(things.update().where(condition).values(n=things.c.n)).rowcount


@CORE.add()
def streaming(db, dice):
    query = sa.select(things.c.id).order_by(things.c.id).execution_options(yield_per=2)
    yield list(db.connection.execute(query).partitions())


@ORM.add()
def unit_of_work(db, dice):
    changed, deleted, counted = new = [Thing(**row) for row in rows(dice, 3)]
    db.session.add_all(new)
    db.session.flush()
    for name, value in typed_values(dice).items():
        setattr(changed, name, value)
    counted.n = Thing.n + 1
    db.session.delete(deleted)
    db.session.flush()
    db.session.refresh(changed, with_for_update=True)
    yield counted.n, [getattr(changed, column.name) for column in things.c]


@ORM.add()
def bulk(db, dice):
    db.session.execute(sa.insert(Thing), [*rows(dice, 2), typed_values(dice), *rows(dice, 2)])
    db.session.execute(sa.update(Thing), [{"id": key, "note": dice.choice(TEXTS)} for key in (1, 2)])
    yield db.session.query(Thing).filter(Thing.n < 3).update({"n": Thing.n + 1}, synchronize_session="fetch")


@ORM.add({"a duplicate": {"code": "A"}, "too large": {"n": 5_000_000_000}})
def failed_flush(db, dice, case):
    try:
        with db.session.begin_nested():
            db.session.add_all([Thing(note="undone"), Thing(**case)])
    except sa.exc.DBAPIError as error:
        yield describe_error(error)
    yield db.session.query(Thing).count()


@ORM.add()
def missing_row_in_list(db, dice):
    for keys in at_each_position(-1, [1, 2]):
        try:
            with db.session.begin_nested():
                db.session.execute(sa.update(Thing), [{"id": key, "note": "undone"} for key in keys])
        except StaleDataError as error:
            yield str(error)


@ORM.add({"update": lambda _, thing: setattr(thing, "note", "changed"), "delete": Session.delete})
def version_counter(db, dice, case):
    new = [VersionedThing() for _ in range(3)]
    db.session.add_all(new)
    db.session.flush()
    for stale_id in [*(thing.id for thing in new), None]:
        try:
            with db.session.begin_nested():
                db.session.connection()  # a plain session would delay its SAVEPOINT
                yield [thing.n for thing in new]
                db.execute_later("UPDATE things SET n = n + 1 WHERE id = :id", {"id": stale_id})
                for thing in new:
                    case(db.session, thing)
        except StaleDataError as error:
            yield str(error)

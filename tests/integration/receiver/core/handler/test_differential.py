"""The same program, run by a handler and on a plain SQLAlchemy engine, sees the same answers and leaves equal rows."""

import itertools
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from http import HTTPMethod, HTTPStatus
from uuid import UUID

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import registry

from orbit.sandbox import mysql_server
from receiver.core.handler.call import Handler
from receiver.core.inbox.unchecked import UncheckedStore
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.generated_statements import MOMENTS, TEXTS, Application
from tests.support.wire.events import QUEUE, an_event

# aiomysql turns each note of the server into a warning, and SQLAlchemy 2.1 warns about its own BIT and YEAR.
pytestmark = [
    pytest.mark.filterwarnings("ignore::pymysql.err.Warning", "ignore:Type object .* OperatorClass"),
    pytest.mark.lowest,
]


@pytest.fixture(scope="module")
def receiver_server():
    """A server that no other test uses, because its global variables are changed."""
    with mysql_server(own=True) as server:
        yield server


def executable(statement):
    return sa.text(statement) if isinstance(statement, str) else statement


class Plain:
    """What a handler gets, made of SQLAlchemy alone."""

    def __init__(self, connection, session):
        self.connection, self.session = connection, session

    async def execute(self, statement, parameters):
        return (await self.connection.execute(executable(statement), parameters)).rowcount

    async def fetch(self, statement, parameters):
        return [tuple(row) for row in await self.connection.execute(executable(statement), parameters)]


def typed(value):
    """Python takes 1, True and Decimal(1) for equal."""
    if isinstance(value, list | tuple | sa.Row):
        return type(value), [typed(one) for one in value]
    return type(value), value


def restore_escaping(dbapi_connection, _record):
    """With PyMySQL 1.2.4, aiomysql can write neither bytes nor a tuple. This writes them as it did before."""
    connection = dbapi_connection.driver_connection
    escape_others = connection.escape

    def escape(value):
        if isinstance(value, bytes):
            return f"_binary X'{value.hex()}'"
        if isinstance(value, tuple):
            return f"({','.join(map(escape, value))})"
        return escape_others(value)

    connection.escape = escape


@pytest.fixture
async def compare(receiver):
    """Run a program on both sides, each time on a new table. A program yields what it sees."""
    dsn = receiver.dsns.admin
    url = sa.URL.create("mysql+aiomysql", dsn.user, dsn.password, *dsn.hosts[0], dsn.database)
    # The zone of a handler is UTC, whatever that of the server is.
    engine = create_async_engine(url, connect_args={"init_command": "SET time_zone = '+00:00'"})
    sa.event.listen(engine.sync_engine, "connect", restore_escaping)

    async def plainly(work):
        async with engine.begin() as connection, AsyncSession(connection) as session:
            await work(Plain(connection, session), None)
            await session.flush()

    async def in_handler(work):
        store = UncheckedStore(receiver.lane(dsn), consumer_name=NAME, queue_id=QUEUE, on_result=Handler(work))
        assert (await store.apply(an_event(1), budget_s=60)).applied

    async def observe(side, program, seed):
        application, seen = Application(seed), []

        async def work(transaction, _):
            seen.extend([one async for one in program(transaction, application)])

        async with engine.begin() as connection:
            await connection.run_sync(application.table.drop, checkfirst=True)
            await connection.run_sync(application.table.create)
        await side(work)
        rows = await receiver.sql("SELECT * FROM things ORDER BY id")
        assert seen
        assert rows
        return seen + rows

    async def both(program, seed=0):
        expected, found = await observe(plainly, program, seed), await observe(in_handler, program, seed)
        assert [pair for pair in itertools.zip_longest(found, expected) if typed(pair[0]) != typed(pair[1])] == []

    yield both
    await engine.dispose()


async def execute_and_fetch(transaction, application):
    for statement, parameters in application.statements(many=False):
        reads = statement.startswith("SELECT") if isinstance(statement, str) else statement.is_select
        yield await (transaction.fetch if reads else transaction.execute)(statement, parameters)


async def core(transaction, application):
    connection, table = transaction.connection, application.table
    for statement, parameters in application.statements(many=True):
        savepoint = await connection.begin_nested() if application.dice.random() < 0.3 else None
        result = await connection.execute(executable(statement), parameters)
        yield (list(result.keys()), result.all()) if result.returns_rows else result.rowcount
        if result.is_insert:
            yield result.inserted_primary_key_rows
        if savepoint is not None:
            await application.dice.choice([savepoint.commit, savepoint.rollback])()
    with pytest.raises(sa.exc.IntegrityError) as duplicate:
        async with connection.begin_nested():
            await connection.execute(table.insert(), [{"id": 1000}, {"id": 1000}])
    yield duplicate.value.orig.args[0]
    yield (await connection.exec_driver_sql("SELECT %s, '100%%'", ("a\\b",))).all()
    yield (await connection.exec_driver_sql("SELECT %(one)s", {"one": "'"})).all()
    yield [row async for row in await connection.stream(table.select().order_by(table.c.id))]
    reflected = await connection.run_sync(lambda sync: sa.Table("things", sa.MetaData(), autoload_with=sync))
    yield [(column.name, repr(column.type)) for column in reflected.c]


async def orm(transaction, application):
    session, table, dice = transaction.session, application.table, application.dice

    @registry().mapped
    class Thing:
        __table__ = table

    async def load():
        query = sa.select(Thing).order_by(Thing.id).execution_options(populate_existing=True)
        return (await session.scalars(query)).all()

    await session.execute(sa.insert(Thing), application.rows(4))
    for _ in range(3):
        session.add_all(Thing(**application.row()) for _ in range(3))
        changed, deleted, kept = dice.sample(await load(), 3)
        for name, value in application.row().items():
            setattr(changed, name, value)
        await session.delete(deleted)
        taken = kept.id
        session.expunge(kept)
        with suppress(sa.exc.IntegrityError):
            async with session.begin_nested():
                session.add(Thing(status="rolled back"))
                await session.flush()
                session.add(Thing(id=taken))
        async with session.begin_nested():
            await session.merge(Thing(id=taken, **application.row()))
        update = sa.update(Thing).where(application.condition()).values(application.row())
        yield (await session.execute(update)).rowcount
        for thing in await load():
            yield [getattr(thing, column.name) for column in table.c]
    yield await session.run_sync(lambda sync: sync.query(Thing).count())
    session.add(Thing(status="not flushed"))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("program", [execute_and_fetch, core, orm])
async def test_generated_tables_and_statements(compare, program, seed):
    await compare(program, f"{program.__name__} {seed}")


EXPRESSIONS = (
    r"'a\nb'",
    r"'a_b' LIKE 'a\_b'",
    r"'axb' LIKE 'a\_b'",
    r"'a.b' REGEXP 'a\\.b'",
    "'a' = 'A'",
    "'é' = 'e'",
    "'a' = 'a '",
    "'ß' = 'ss'",
    "COLLATION('a')",
    "HEX(AES_ENCRYPT('text', 'key'))",
    "'1' || '0'",
    "1 / 3",
    "WEEK('2024-01-01')",
    "MONTHNAME('2024-03-01')",
    "@@sql_mode",
)
UNTYPED = (*TEXTS, *MOMENTS, date.max, time.max, timedelta(hours=-30), Decimal("1.10"), 0.1, True, None, b"\xff'")
UNTYPED += (HTTPStatus.OK, HTTPMethod.GET, UUID(int=1))


async def session_variables(transaction, _):
    for expression in EXPRESSIONS:
        yield expression, await transaction.fetch(f"SELECT {expression}", {})
        await transaction.execute(f"INSERT INTO things (`text`) VALUES ({expression})", {})
    for value in UNTYPED:
        yield await transaction.fetch("SELECT :value", {"value": value})
    yield await transaction.fetch("SELECT 'A' IN :values", {"values": ("a", "c")})
    try:
        async with transaction.connection.begin_nested():
            yield await transaction.connection.scalar(sa.text('SELECT "status" FROM things LIMIT 1'))
            await transaction.connection.execute(sa.text("INSERT INTO things (small) VALUES (100000)"))
    except sa.exc.DataError as error:
        yield error.orig.args[0]


@pytest.mark.medium
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"sql_mode": "STRICT_ALL_TABLES,NO_BACKSLASH_ESCAPES"},
        {
            "sql_mode": "ANSI_QUOTES,PIPES_AS_CONCAT,STRICT_TRANS_TABLES",
            "block_encryption_mode": "aes-256-ecb",
            "div_precision_increment": 8,
            "default_week_format": 3,
            "lc_time_names": "de_DE",
        },
    ],
    ids=["default", "no backslash escapes", "unusual"],
)
async def test_sql_means_what_it_means_to_the_application_on_this_server(compare, receiver, settings):
    before = {name: (await receiver.sql(f"SELECT @@GLOBAL.{name} AS value"))[0]["value"] for name in settings}
    try:
        for name, value in settings.items():
            await receiver.sql(f"SET GLOBAL {name} = %s", value)
        await compare(session_variables)
    finally:
        for name, value in before.items():
            await receiver.sql(f"SET GLOBAL {name} = %s", value)

"""A handler has real SQLAlchemy, but cannot end its transaction or leave anything to another event."""

import asyncio
import pickle
import sys
from contextlib import suppress
from datetime import datetime, timedelta, timezone

import pytest
from sqlalchemy import MetaData, Table, select, text
from sqlalchemy.exc import IntegrityError, ProgrammingError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession
from sqlalchemy.schema import CreateTable

from orbit.mysql.errors import Kind, NotCommitted, StatementFailed
from receiver.core.handler.call import Handler
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.notes_table import Base, Note, add, apply, notes
from tests.support.wire.events import an_event

pytestmark = pytest.mark.lowest


async def failed_flush(tx):
    tx.session.add_all([Note(name="second"), Note(name="first")])
    await tx.session.flush()


async def forgotten_await(tx):
    tx.session.execute(add("second"))


async def unfinished_task(tx):
    tx.task = asyncio.create_task(tx.execute("DO SLEEP(0.1)"))
    tx.task.add_done_callback(lambda task: task.exception())


TEXTS = [
    "COMMIT",
    "/* SELECT */ commit",
    "-- SELECT\nCOMMIT",
    "/*!COMMIT*/",
    "/*!99999 SELECT */ COMMIT",
    "SELECT 1; COMMIT",
    r"SELECT '\''; COMMIT -- '",
    "SELECT 1--1; COMMIT",
    "CALL p()",
    "SET @a = (1), autocommit = 1",
    "LOCK TABLES notes WRITE",
    "ROLLBACK",
    " ",
]
REFUSED = {
    **{sql: lambda tx, sql=sql: tx.connection.exec_driver_sql(sql) for sql in TEXTS},
    "text": lambda tx: tx.execute(text("COMMIT")),
    "ddl": lambda tx: tx.execute(CreateTable(Note.__table__, if_not_exists=True)),
    "drop_all": lambda tx: tx.connection.run_sync(Base.metadata.drop_all),
    "raw cursor": lambda tx: tx.connection.run_sync(lambda sync: sync.connection.cursor().execute("COMMIT")),
    "connection.commit": lambda tx: tx.connection.commit(),
    "connection.rollback": lambda tx: tx.connection.rollback(),
    "root commit": lambda tx: tx.connection.get_transaction().commit(),
    "root rollback": lambda tx: tx.connection.get_transaction().rollback(),
    "session.commit": lambda tx: tx.session.commit(),
    "session.rollback": lambda tx: tx.session.rollback(),
    "session.close": lambda tx: tx.session.close(),
    "forgotten await": forgotten_await,
}
FAILING = {
    "unknown table": lambda tx: tx.execute("INSERT INTO missing VALUES (1)"),
    "failed flush": failed_flush,
    "own timeout": lambda tx: asyncio.wait_for(tx.execute("DO SLEEP(60)"), 0.05),
    "unfinished task": unfinished_task,
}


@pytest.mark.parametrize("caught", [(Exception,), pytest.param((), marks=pytest.mark.medium)], ids=["caught", "raised"])
async def test_what_could_store_an_event_without_its_rows_stores_nothing(receiver, lane, caught):
    await receiver.sql("CREATE PROCEDURE p() COMMIT")
    for name, mistake in (REFUSED | FAILING).items():

        async def handler(tx, _, mistake=mistake):
            await tx.execute(add("first"))
            with suppress(*caught):
                await mistake(tx)

        with pytest.raises(HandlerFailed) as failure:
            await apply(lane, handler)

        assert failure.value.line.startswith(f"{__file__}:"), name
        assert name in FAILING or (failure.value.exception == "NotAllowed" and failure.value.reason), name
        assert (await receiver.inbox(), await receiver.views(), await notes(receiver)) == ([], [], set()), name


async def test_whatever_a_handler_raises_is_its_failure(lane):
    async def exits(*_):
        sys.exit(3)

    async def cancels(*_):
        raise asyncio.CancelledError

    async def too_long(tx, _):
        tx.session.add(Note(name="secret" * 20))

    async def as_json(tx, _):
        await tx.execute("UPDATE notes SET name = :tags", {"tags": ["1"]})

    for handler, errno in ((exits, None), (cancels, None), (too_long, 1406), (as_json, None)):
        with pytest.raises(HandlerFailed) as failure:
            await apply(lane, handler)
        assert failure.value.errno == errno
        assert failure.value.line.startswith(f"{__file__}:")
        assert "secret" not in str(failure.value)


@pytest.mark.oceanbase
async def test_a_lost_connection_is_not_its_failure_even_if_it_is_caught(receiver, lane):
    async def handler(tx, _):
        await receiver.sql("KILL %s", await tx.connection.scalar(text("SELECT CONNECTION_ID()")))
        with suppress(Exception):
            async with tx.session.begin_nested():
                tx.session.add(Note(name="lost"))

    with pytest.raises(NotCommitted) as error:
        await apply(lane, handler)
    assert error.value.kind is Kind.RECONNECT


@pytest.mark.oceanbase
async def test_what_applications_do_with_sqlalchemy_works(receiver, lane):
    async def handler(tx, _):
        assert isinstance(tx.connection, AsyncConnection)
        assert isinstance(tx.session, AsyncSession)
        async with tx.session.begin():
            tx.session.add(Note(name="begin"))
        await asyncio.gather(tx.execute(add("a")), tx.execute("/* ; */ INSERT INTO notes VALUES ('; COMMIT');"))
        with pytest.raises(IntegrityError):
            await tx.connection.execute(add("a"))
        with suppress(IntegrityError):
            async with tx.session.begin_nested():
                await tx.session.execute(add("undone"))
                tx.session.add(Note(name="a"))
        reflected = await tx.connection.run_sync(lambda sync: Table("notes", MetaData(), autoload_with=sync))
        assert len([row async for row in await tx.connection.stream(select(reflected))]) == 3
        await tx.session.run_sync(lambda sync: sync.add(Note(name="flushed")))

    await apply(lane, handler)
    assert await notes(receiver) == {"begin", "a", "; COMMIT", "flushed"}


@pytest.mark.parametrize(
    ("fail", "caught_as", "errno", "kind"),
    [
        (lambda tx: tx.execute("INSERT INTO notes VALUES ('first')"), IntegrityError, 1062, Kind.DATA),
        (lambda tx: tx.fetch("SELECT * FROM absent"), ProgrammingError, 1146, Kind.DEFECT),
        (lambda tx: tx.fetch("SELECT :n", {"n": float("nan")}), ProgrammingError, None, Kind.DATA),
        (lambda tx: tx.connection.execute(add("first")), IntegrityError, 1062, Kind.DATA),
        (failed_flush, IntegrityError, 1062, Kind.DATA),
    ],
)
async def test_a_failed_statement_raises_sqlalchemys_error_with_its_number(lane, fail, caught_as, errno, kind):
    caught = []

    async def handler(tx, _):
        await tx.execute(add("first"))
        try:
            await fail(tx)
        except StatementFailed as error:
            caught.append(error)
            raise

    with pytest.raises(HandlerFailed, match=caught_as.__name__) as failed:
        await apply(lane, handler)
    assert failed.value.errno == errno
    assert "first" not in str(failed.value).replace(__file__, "")
    [original] = caught
    for error in (original, pickle.loads(pickle.dumps(original))):
        assert isinstance(error, caught_as)
        assert (error.errno, error.kind, error.reason) == (errno, kind, "")
        assert str(error).startswith(f"(pymysql.err.{caught_as.__name__})")


async def test_strings_take_lists_and_store_times_in_utc(lane):
    noon = datetime(2026, 1, 1, 12, tzinfo=timezone(timedelta(hours=8)))

    async def handler(tx, _):
        for sql in ("SELECT 'b''' IN (:all)", "SELECT 'b''' IN :all", text("SELECT 'b''' IN (:all)")):
            assert await tx.fetch(sql, {"all": ["a", "b'"]}) == [(1,)]
        assert await tx.fetch("SELECT HOUR(:noon)", {"noon": noon}) == [(4,)]
        await tx.execute("INSERT INTO notes VALUES (HOUR(:noon) + :n)", [{"noon": noon, "n": n} for n in (0, 1)])
        assert await tx.fetch("SELECT name FROM notes ORDER BY name") == [("4",), ("5",)]

    assert (await apply(lane, handler)).applied


async def test_nothing_of_one_event_reaches_another(receiver, lane):
    kept = []

    async def first(tx, _):
        kept.append(tx)
        await tx.execute("SAVEPOINT early")
        await tx.execute("SET @left = GET_LOCK(DATABASE(), 0)")

    for second in (lambda tx, _: tx.execute("ROLLBACK TO early"), lambda *_: kept[-1].execute(add("late"))):

        async def both(transaction, second=second):
            await Handler(first).invoke(transaction, [an_event(1)], [])
            await Handler(second).invoke(transaction, [an_event(2)], [])

        with pytest.raises(HandlerFailed, match="NotAllowed"):
            await lane.run(both, budget_s=30)
        assert await receiver.sql("SELECT GET_LOCK(DATABASE(), 10) AS got") == [{"got": 1}]

    async def clean(tx, _):
        assert await tx.fetch("SELECT @left") == [(None,)]

    await apply(lane, clean)
    ours = await lane.read(lambda tx: tx.fetch(text("SELECT :text, 'a' = 'A'"), {"text": r"\n"}), budget_s=30)
    assert ours == [(r"\n", 0)]

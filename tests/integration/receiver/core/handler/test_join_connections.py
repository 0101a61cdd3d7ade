"""Inside `transaction.join`, an engine's own connections use the event's transaction, with its listeners."""

from dataclasses import replace

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from orbit.mysql.dsn import SessionOptions
from orbit.mysql.errors import Kind, NotCommitted
from receiver.core.handler.mistakes import Mistakes
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.database import admin
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import Note, add, apply, notes

pytestmark = pytest.mark.lowest

COUNT = sa.select(sa.func.count()).select_from(Note)
ADD_ACTOR = sa.text("INSERT INTO notes VALUES (CONCAT('by ', IFNULL(@actor, 'nobody')))")


@pytest.fixture
def engine(receiver, lane):
    return engine_of(receiver.dsns.admin)


def joined(engine, work):
    def handler(transaction, _):
        with transaction.join(sessionmaker(engine)) as session:
            work(session)

    return handler


def commit(session, statement):
    session.execute(statement)
    session.commit()


async def test_a_connection_sees_what_a_session_has_committed(lane, engine):
    counts = []

    def work(session):
        commit(session, add("a"))
        with session.get_bind().connect() as connection:
            counts.append(connection.scalar(COUNT))
        raw = engine.raw_connection()
        counts.append(raw.cursor().execute("SELECT * FROM notes"))
        raw.close()

    await apply(lane, joined(engine, work))
    assert counts == [1, 1]


async def test_a_connection_outside_of_the_block_cannot_miss_those_rows(lane, engine):
    def handler(transaction, event):
        joined(engine, lambda session: commit(session, add("a")))(transaction, event)
        with engine.connect() as connection:
            connection.scalar(COUNT)

    with pytest.raises(HandlerFailed, match="cannot see"):
        await apply(lane, handler)


async def test_a_transaction_of_the_engine_commits_with_the_event(receiver, lane, engine):
    def work(_):
        with engine.begin() as connection:
            assert sa.inspect(connection).has_table("notes")
            connection.execute(add("a"))

    with pytest.raises(HandlerFailed, match="ZeroDivisionError"):
        await apply(lane, joined(engine, lambda session: (work(session), 1 / 0)))
    assert await notes(receiver) == set()
    await apply(lane, joined(engine, work))
    assert await notes(receiver) == {"a"}


async def test_so_does_one_of_an_async_engine(receiver, lane, engine):
    own = create_async_engine(engine.url.set(drivername="mysql+aiomysql"), poolclass=sa.NullPool)

    async def handler(transaction, _):
        async with transaction.join(async_sessionmaker(own)), own.begin() as connection:
            await connection.execute(add("a"))

    await apply(lane, handler)
    assert await notes(receiver) == {"a"}


async def test_a_connection_that_is_left_open_with_rows_fails_the_result(lane, engine):
    with pytest.raises(HandlerFailed, match=r"commit\(\)"):
        await apply(lane, joined(engine, lambda _: engine.connect().execute(add("lost"))))


def on_bare_connection(connection, *_):
    connection.cursor().execute("SET @actor = 7")


def on_connection(connection, *_):
    connection.connection.cursor().execute("SET @actor = 7")


def on_cursor(cursor, *_):
    cursor.execute("SET @actor = 7")


@pytest.mark.parametrize(
    ("name", "listener"),
    [
        ("connect", on_bare_connection),
        ("checkout", on_bare_connection),
        ("engine_connect", lambda connection: on_connection(connection)),  # noqa: PLW0108 - its signature counts
        ("begin", on_connection),
        ("before_cursor_execute", on_connection),
        ("do_execute", on_cursor),
    ],
)
async def test_the_listeners_of_the_engine_and_its_pool_run(receiver, lane, engine, name, listener):
    sa.event.listen(engine, name, listener)
    await apply(lane, joined(engine, lambda session: commit(session, ADD_ACTOR)))
    assert await notes(receiver) == {"by 7"}


async def test_two_open_connections_cannot_share_a_variable(lane, engine):
    def work(session):
        session.execute(sa.text("SET @actor = 'ann'"))
        with engine.begin() as connection:
            connection.execute(ADD_ACTOR)

    with pytest.raises(HandlerFailed, match="@variables"):
        await apply(lane, joined(engine, work))


async def test_a_listener_that_needs_the_drivers_connection_is_refused(lane, engine):
    sa.event.listen(engine, "checkout", lambda connection, *_: connection.thread_id())
    with pytest.raises(HandlerFailed, match="has no thread_id"):
        await apply(lane, joined(engine, lambda session: commit(session, add("a"))))


@pytest.mark.parametrize("name", ["connect", "checkout"])
async def test_an_engines_session_settings_must_be_the_handlers_too(receiver, lane, engine, name):
    statement = "SET div_precision_increment = 1"
    sa.event.listen(engine, name, lambda connection, *_: connection.cursor().execute(statement))
    handler = joined(engine, lambda session: commit(session, sa.text("INSERT INTO notes VALUES (ROUND(1 / 3, 1))")))
    with pytest.raises(HandlerFailed, match=r"div_precision_increment.*init_command"):
        await apply(lane, handler)
    await apply(receiver.lane(replace(receiver.dsns.admin, session=SessionOptions(init_command=statement))), handler)
    assert await notes(receiver) == {"0.3"}


async def test_the_options_of_one_transaction_end_with_it(receiver, lane, engine):
    def work(session):
        session.connection(execution_options={"schema_translate_map": {None: "no_such_tenant"}})
        session.commit()
        commit(session, add("ours"))

    await apply(lane, joined(engine, work))
    assert await notes(receiver) == {"ours"}


def at_level(level):
    def work(session):
        session.connection(execution_options={"isolation_level": level}).execute(add(level))
        session.rollback()

    return work


async def test_an_isolation_level_applies_or_is_refused(receiver, lane, engine):
    await apply(lane, joined(engine, at_level("READ COMMITTED")), 1)
    await apply(lane, joined(engine, at_level("AUTOCOMMIT")), 2)
    with pytest.raises(HandlerFailed, match="FOR UPDATE"):
        await apply(lane, joined(engine, at_level("SERIALIZABLE")), 3)
    assert await notes(receiver) == {"AUTOCOMMIT"}


async def test_a_fallback_after_nowait_is_stored(receiver, lane, engine):
    def work(session):
        try:
            with session.begin_nested():
                session.execute(sa.select(Note).with_for_update(nowait=True))
        except sa.exc.OperationalError:
            commit(session, add("fallback"))

    await receiver.sql("INSERT INTO notes VALUES ('locked')")
    async with admin.session(receiver.dsns.admin) as request:
        await request.sql("BEGIN")
        await request.sql("SELECT * FROM notes WHERE name = 'locked' FOR UPDATE")
        with pytest.raises(NotCommitted) as without_fallback:
            await apply(lane, lambda transaction, _: transaction.fetch("SELECT * FROM notes FOR UPDATE NOWAIT"))
        await apply(lane, joined(engine, work))
    assert without_fallback.value.kind is Kind.RETRY
    assert await notes(receiver) == {"locked", "fallback"}


async def test_a_temporary_table_is_refused_for_its_true_reason(lane):
    with pytest.raises(HandlerFailed, match="outlive the call"):
        await apply(lane, lambda transaction, _: transaction.execute("CREATE TEMPORARY TABLE sums (n INT)"))


async def test_accepting_outside_writes_does_not_accept_lost_changes(lane, engine):
    def handler(*_):
        with sessionmaker(engine)() as session:
            session.add(Note(name="lost"))

    with pytest.raises(HandlerFailed, match="unwritten"):
        await apply(lane, handler, mistakes=Mistakes(accept_outside_writes=True))

"""`transaction.join` checks where the factory's engine leads, also while that changes in a failover."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import Base, Note, apply, notes

pytestmark = pytest.mark.lowest


@pytest.fixture
def engine(receiver, lane):
    return engine_of(receiver.dsns.admin)


@pytest.fixture
def other_engine(mysql):
    database = mysql.create_database("other")
    other = engine_of(database.admin)
    Base.metadata.create_all(other)
    yield other
    mysql.drop_database(database)


@pytest.fixture
def other_connection(other_engine):
    with other_engine.connect() as connection:
        yield connection


@pytest.fixture
def old(engine, own_mysql):
    """An engine for a database with the receiver's name on another server, which accepts writes."""
    with engine_of(own_mysql.admin).begin() as connection:
        connection.exec_driver_sql(f"CREATE DATABASE {engine.url.database}")
    old = engine_of(own_mysql.admin.with_database(engine.url.database))
    Base.metadata.create_all(old)
    return old


async def names_in(engine):
    def read():
        with engine.connect() as connection:
            return set(connection.scalars(sa.select(Note.name)))

    return await asyncio.to_thread(read)


def follow(engine, current_url):
    """Let the engine's new connections go where `current_url()` points, as with a DNS name."""

    @sa.event.listens_for(engine, "do_connect")
    def resolve(_dialect, _record, _arguments, options):
        url = current_url()
        options.update(host=url.host, port=url.port, user=url.username, password=url.password or "")


def existing_code(factory, name="a"):
    with factory() as session:
        session.add(Note(name=name))
        session.commit()


def around(factory, work=existing_code):
    """Return a handler that never uses the session of its block."""

    def handler(transaction, _):
        with transaction.join(factory):
            work(factory)

    return handler


def around_async(factory):
    async def handler(transaction, _):
        async with transaction.join(factory), factory() as session:
            session.add(Note(name="a"))
            await session.commit()

    return handler


@pytest.mark.parametrize(
    "form", ["sessionmaker", *(pytest.param(form, marks=pytest.mark.long) for form in ("new", "connection", "async"))]
)
async def test_another_database_is_refused_if_the_code_opens_its_own_sessions(
    lane, other_engine, other_connection, form
):
    async_engine = create_async_engine(other_engine.url.set(drivername="mysql+aiomysql"), poolclass=sa.NullPool)
    handlers = {
        "sessionmaker": around(sessionmaker(other_engine)),
        "new": around(lambda: Session(sa.create_engine(other_engine.url, poolclass=sa.NullPool))),
        "connection": around(sessionmaker(other_connection)),
        "async": around_async(async_sessionmaker(async_engine)),
    }
    with pytest.raises(HandlerFailed, match="receiver's database"):
        await apply(lane, handlers[form])
    assert await names_in(other_engine) == set()


@pytest.mark.long
async def test_an_engine_that_is_chosen_inside_the_block_is_checked_too(lane, engine, other_engine):
    chosen = []

    class TenantSession(Session):
        def get_bind(self, *_, **__):
            return chosen[0]

    def work(factory):
        chosen.append(other_engine)
        with suppress(Exception):
            existing_code(factory)

    with pytest.raises(HandlerFailed, match="receiver's database"):
        await apply(lane, around(sessionmaker(class_=TenantSession), work))
    assert await names_in(other_engine) == set()


@pytest.mark.long
async def test_a_session_of_another_factory_keeps_its_database(receiver, lane, engine, other_engine):
    def work(factory):
        existing_code(sessionmaker(other_engine), "there")
        existing_code(factory, "here")

    await apply(lane, around(sessionmaker(engine), work))
    assert (await notes(receiver), await names_in(other_engine)) == ({"here"}, {"there"})


@pytest.mark.parametrize("old_primary", ["stays up", pytest.param("is gone", marks=pytest.mark.long)])
async def test_an_engine_joins_as_soon_as_its_address_has_moved(receiver, lane, engine, old, own_mysql, old_primary):
    address = old.url
    blocking = sa.create_engine(old.url)
    not_blocking = create_async_engine(old.url.set(drivername="mysql+aiomysql"))

    engines = blocking, not_blocking.sync_engine
    handlers = around(sessionmaker(blocking)), around_async(async_sessionmaker(not_blocking))
    try:
        for each, handler in zip(engines, handlers, strict=True):
            follow(each, lambda: address)
            with pytest.raises(HandlerFailed, match=r"another server.*primary"):
                await apply(lane, handler)
            assert each.pool.checkedin() == 1
        assert await names_in(old) == set()
        if old_primary == "is gone":
            await asyncio.to_thread(own_mysql.control.kill)
            with pytest.raises(HandlerFailed, match=r"cannot connect.*primary"):
                await apply(lane, around(partial(Session, old)))

        address = engine.url
        for number, handler in enumerate(handlers, 1):
            await apply(lane, handler, number)
            assert await notes(receiver) == {"a"}
            await receiver.sql("DELETE FROM notes")
    finally:
        await asyncio.to_thread(blocking.dispose)
        await not_blocking.dispose()


@pytest.mark.long
async def test_a_second_engine_follows_its_address_too(lane, engine, old):
    address, second, ports = old.url, sa.create_engine(old.url), []
    follow(second, lambda: address)

    def work(_):
        with Session(second) as session:
            ports.append(session.scalar(sa.text("SELECT @@port")))

    handler = around(sessionmaker(engine), work)
    with pytest.raises(HandlerFailed, match="another server"):
        await apply(lane, handler)
    address = engine.url
    async with asyncio.timeout(60):
        while not ports:
            with suppress(HandlerFailed):
                await apply(lane, handler)
    await asyncio.to_thread(second.dispose)


async def test_a_replica_is_refused(lane, engine, old):
    class RoutingSession(Session):
        def get_bind(self, *_, **__):
            return engine if self._flushing else old

    def work(factory):
        with suppress(Exception):
            factory().scalars(sa.select(Note)).all()

    with pytest.raises(HandlerFailed, match="choose the primary"):
        await apply(lane, around(sessionmaker(class_=RoutingSession), work))


async def test_an_error_of_sqlalchemy_has_the_users_line(lane, engine):
    def work(factory):
        factory().scalars(sa.select(Note)).one()

    with pytest.raises(HandlerFailed, match="NoResultFound") as failed:
        await apply(lane, around(sessionmaker(engine), work))
    assert failed.value.line == f"{__file__}:{work.__code__.co_firstlineno + 1}"

"""The receiver follows the application's own sessions without disturbing them, and raises no false alarm."""

import threading
from contextlib import suppress

import pytest
from sqlalchemy import ForeignKey, String, create_engine, select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Session, mapped_column, relationship

from receiver.core.handler.mistakes import Mistakes
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import Note, add, apply, notes


class Base(DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "notes"
    name = mapped_column(String(64), primary_key=True)
    books = relationship("Book")


class Book(Base):
    __tablename__ = "books"
    title = mapped_column(String(64), primary_key=True)
    author = mapped_column(ForeignKey("notes.name"))


@pytest.fixture
def engine(receiver):
    """An engine whose pool has one connection."""
    engine = create_engine(engine_of(receiver.dsns.admin).url, pool_size=1, max_overflow=0, pool_timeout=0)
    yield engine
    engine.dispose()


async def mistakes_of(lane, handler):
    try:
        await apply(lane, handler, mistakes=(mistakes := Mistakes()))
    except HandlerFailed as failed:
        if "unwritten changes" not in str(failed):
            raise
        return 1
    return mistakes.count


async def test_a_lost_change_is_found_without_a_second_connection(lane, engine):
    def handler(*_):
        with (session := Session(engine)):
            session.execute(select(Note))
            session.add(Note(name="lost"))
        kept.append(session)

    kept = []
    assert (await mistakes_of(lane, handler), engine.pool.checkedout()) == (1, 0)


async def test_an_async_session_is_closed_after_an_exception(lane, engine):
    async_engine = create_async_engine(engine.url.set(drivername="mysql+aiomysql"))

    async def handler(*_):
        with suppress(LookupError):
            async with session:
                await session.execute(select(Note))
                raise LookupError

    session = AsyncSession(async_engine)
    await apply(lane, handler)
    assert async_engine.pool.checkedout() == 0
    await async_engine.dispose()


async def test_the_session_of_a_thread_that_still_works_is_left_alone(lane, engine):
    added, go = threading.Event(), threading.Event()

    def work():
        with Session(engine) as session:
            session.add(Note(name="not yet"))
            added.set()
            go.wait(DEADLINE_S)

    def handler(*_):
        threading.Thread(target=work).start()
        added.wait(DEADLINE_S)

    try:
        assert await mistakes_of(lane, handler) == 0
    finally:
        go.set()


async def test_a_session_that_was_begun_before_the_call_is_followed(lane, engine):
    def handler(*_):
        with session:
            session.add(Note(name="lost"))

    (session := Session(engine)).begin()
    assert await mistakes_of(lane, handler) == 1


async def test_a_merge_also_saves_the_related_objects(receiver, lane, engine):
    def handler(transaction, _):
        with Session(engine) as session:
            session.add(author := Author(name="a", books=[Book(title="b")]))
        transaction.session.merge(author)

    await receiver.sql("CREATE TABLE books (title VARCHAR(64) PRIMARY KEY, author VARCHAR(64))")
    assert await mistakes_of(lane, handler) == 0


async def test_a_database_of_the_same_name_on_another_server_is_not_ours(receiver, lane, engine, monkeypatch):
    def handler(*_):
        with engine.begin() as connection:
            connection.execute(add("elsewhere"))

    monkeypatch.setattr("receiver.core.orm.watch.server_and_database", lambda _: ("another", engine.url.database))
    assert (await mistakes_of(lane, handler), await notes(receiver)) == (0, {"elsewhere"})

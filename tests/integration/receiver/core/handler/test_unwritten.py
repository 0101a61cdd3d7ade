"""Changes that a handler leaves unwritten in a session of the application's own."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress

import pytest
from sqlalchemy import NullPool, create_engine
from sqlalchemy.event import listen
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from receiver.core.handler.mistakes import Mistakes
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import Note, add, apply, notes

pytestmark = pytest.mark.lowest


@pytest.fixture
async def engine(receiver, lane):
    await receiver.sql("INSERT INTO notes VALUES ('old')")
    return engine_of(receiver.dsns.admin)


@pytest.fixture
def async_engine(engine):
    return create_async_engine(engine.url.set(drivername="mysql+aiomysql"), poolclass=NullPool)


@pytest.fixture
def losing_handlers(engine, async_engine):
    def adds(*_):
        with Session(engine) as session:
            session.add(Note(name="new"))

    def changes(*_):
        with Session(engine) as session:
            session.get(Note, "old").name = "new"

    def deletes(*_):
        with Session(engine) as session:
            session.delete(session.get(Note, "old"))

    def never_closes(*_):
        Session(engine).add(Note(name="new"))

    def on_our_connection(transaction, _):
        with Session(transaction.connection) as session:
            session.add(Note(name="new"))

    def while_handling_an_error(*_):
        try:
            raise LookupError
        except LookupError:
            adds()

    def in_pool(*_):
        with ThreadPoolExecutor() as pool:
            pool.submit(adds)

    async def adds_async(*_):
        async with AsyncSession(async_engine) as session:
            session.add(Note(name="new"))

    async def never_closes_async(*_):
        AsyncSession(async_engine).add(Note(name="new"))

    plain = adds, changes, deletes, never_closes, on_our_connection, while_handling_an_error, in_pool
    return *plain, adds_async, never_closes_async


async def test_a_lost_change_fails_the_result(receiver, lane, losing_handlers):
    for handler in losing_handlers:
        with pytest.raises(HandlerFailed, match=rf"unwritten changes at {__file__}:.*transaction\.join"):
            await apply(lane, handler)
    assert await receiver.inbox() == []


async def test_a_statement_or_a_model_that_is_only_returned_fails_the_result(receiver, lane):
    async def of_async(*_):
        return add("new")

    for handler in (lambda *_: add("new"), lambda *_: [add("new")], lambda *_: Note(name="new"), of_async):
        with pytest.raises(HandlerFailed, match="the handler returned"):
            await apply(lane, handler)
    assert (await apply(lane, lambda transaction, _: transaction.session.merge(Note(name="new")))).applied
    assert await notes(receiver) == {"new"}


@pytest.mark.parametrize("how", ["after a commit", "by an exception"])
async def test_a_session_on_our_connection_cannot_leave_half_of_its_work(receiver, lane, how):
    def handler(transaction, _):
        with suppress(LookupError), Session(transaction.connection) as session:
            if how == "after a commit":
                session.add(Note(name="whole"))
                session.commit()
            session.add(Note(name="half"))
            session.flush()
            if how == "by an exception":
                raise LookupError

    with pytest.raises(HandlerFailed, match=r"cannot undo.*transaction\.join"):
        await apply(lane, handler)


async def test_a_session_on_our_connection_can_flush_or_commit(receiver, lane):
    def handler(transaction, _):
        with Session(transaction.connection) as session, session.begin():
            session.add(Note(name="committed"))
        with Session(transaction.connection) as session:
            session.add(Note(name="flushed"))
            session.flush()

    await apply(lane, handler)
    assert await notes(receiver) == {"committed", "flushed"}


@pytest.mark.parametrize("fails", [False, True])
async def test_the_listeners_of_a_session_on_our_connection_wait_for_the_real_commit(lane, fails):
    commits_before = []

    def handler(transaction, _):
        with Session(transaction.connection) as session:
            listen(session, "after_commit", lambda _: commits_before.append(lane.tally.committed))
            session.add(Note(name="posted"))
            session.commit()
        if fails:
            raise LookupError

    with pytest.raises(HandlerFailed) if fails else nullcontext():
        await apply(lane, handler)
    assert commits_before == ([] if fails else [1])


async def test_no_alarm_without_a_loss(lane, engine, async_engine):
    def keeps_the_value(*_):
        with Session(engine) as session:
            session.get(Note, "old").name = "old"

    def rolls_back(*_):
        with Session(engine) as session:
            session.add(Note(name="new"))
            session.rollback()

    def gives_up(*_):
        with suppress(LookupError), Session(engine) as session:
            session.add(Note(name="new"))
            raise LookupError

    async def gives_up_async(*_):
        with suppress(LookupError):
            async with AsyncSession(async_engine) as session:
                session.add(Note(name="new"))
                raise LookupError

    def elsewhere(*_):
        other_database = create_engine(engine.url.set(database="information_schema"), poolclass=NullPool)
        other_schema = engine.execution_options(schema_translate_map={None: "other"})
        for bind in (other_database, other_schema, create_engine("sqlite://"), None):
            with Session(bind) as session:
                session.add(Note(name="new"))

    for number, handler in enumerate((keeps_the_value, rolls_back, gives_up, gives_up_async, elsewhere)):
        await apply(lane, handler, number, mistakes=(mistakes := Mistakes()))
        assert mistakes.count == 0, handler


@pytest.mark.parametrize("method", ["add", "merge"])
async def test_a_change_can_move_to_the_handlers_session(receiver, lane, engine, method):
    def handler(transaction, _):
        with Session(engine) as session:
            note = session.get(Note, "old")
            note.name = "new"
        getattr(transaction.session, method)(note)

    await apply(lane, handler, mistakes=(mistakes := Mistakes()))
    assert (await notes(receiver), mistakes.count) == ({"new"}, 0)

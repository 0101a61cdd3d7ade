"""Changes that a handler leaves unwritten in a session of the application's own."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from receiver import Router
from receiver.core.handler.mistakes import MistakeKind, Mistakes
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import Note, apply, notes

pytestmark = pytest.mark.lowest


@pytest.fixture
async def engine(receiver, lane):
    await receiver.sql("INSERT INTO notes VALUES ('old')")
    return engine_of(receiver.dsns.admin)


@pytest.fixture
def async_engine(engine):
    return create_async_engine(engine.url.set(drivername="mysql+aiomysql"), poolclass=NullPool)


def routed(function):
    (router := Router()).on("*")(function)
    return router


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


async def test_a_lost_change_is_reported(lane, losing_handlers):
    for number, handler in enumerate(losing_handlers):
        await apply(lane, handler, number, mistakes=(mistakes := Mistakes()))
        found = [(kind, line.rpartition(":")[0]) for kind, line in mistakes.take()]
        assert found == [(MistakeKind.UNWRITTEN_CHANGE, __file__)], handler


async def test_the_report_can_be_switched_off(lane, losing_handlers):
    await apply(lane, losing_handlers[0], mistakes=(mistakes := Mistakes(accept_outside_writes=True)))
    assert mistakes.count == 0


async def test_a_router_reports_it_and_goes_on(lane, losing_handlers):
    applied = await apply(lane, routed(losing_handlers[0]), mistakes=(mistakes := Mistakes()))
    assert (applied.outcome, mistakes.count) == ("applied", 1)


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

"""What an `exactly_once` body writes through: the application's own session, or the `tx` of an eager call."""

from asyncio import to_thread

import pytest
from celery import signals
from sqlalchemy import text
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.manual_examples import engine_of

# ruff: noqa: F811 - fixtures


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"
    number: Mapped[int] = mapped_column(primary_key=True)
    said: Mapped[str]


@pytest.fixture
def session(site, monkeypatch):
    monkeypatch.setattr(signals.task_postrun, "receivers", [])  # the modules of other tests have connected some
    return scoped_session(sessionmaker(engine_of(site.shop.run_dsn)))


async def test_a_body_can_discard_its_changes(site, session):
    def discards(tx=None):
        session.add(Note(said="discarded"))
        session.rollback()
        tx.session.add(Note(said="kept"))

    await site.value(site.task(discards, exactly_once=True).s())
    assert await site.shop.notes() == [(None, "kept")]


async def test_an_eager_body_gets_a_transaction(make_site):
    site = make_site(task_always_eager=True)

    def write(said, tx=None):
        tx.execute("INSERT INTO notes (said) VALUES (:said)", {"said": said})
        tx.session.add(Note(said=said))
        if said == "bad":
            raise KeyError
        assert task.delay("bad").failed()
        return tx.fetch("SELECT 1")

    task = site.task(write, exactly_once=True)
    assert type((await to_thread(task.delay, "bad")).result) is KeyError
    assert (await to_thread(task.map(["good"]).delay)).get() == [[(1,)]]
    assert await site.shop.notes() == [(None, "good")] * 2


@pytest.mark.parametrize("eager", [False, True])
async def test_a_body_lets_its_own_session_join(make_site, eager):
    site = make_site(task_always_eager=eager)
    factory = sessionmaker(engine_of(site.shop.run_dsn))

    def write(tx=None):
        with tx.join(factory) as session:
            session.add(Note(said="committed"))
            session.commit()
            with session.begin_nested():
                session.add(Note(said="undone"))
                session.flush()
                session.execute(text("SELECT 1"))
            session.rollback()
        tx.session.add(Note(said="flushed"))
        tx.execute("UPDATE notes SET said = UPPER(said)")

    task = site.task(write, exactly_once=True)
    await (to_thread(lambda: task.delay().get()) if eager else site.value(task.s()))
    assert await site.shop.notes() == [(None, "COMMITTED"), (None, "FLUSHED")]


async def test_a_savepoint_of_a_joined_session_undoes_all_its_statements(site):
    factory = sessionmaker(engine_of(site.shop.run_dsn))

    def write(tx=None):
        with tx.join(factory) as session:
            session.add(Note(said="kept"))
            savepoint = session.begin_nested()
            for said in ("first", "second"):
                session.add(Note(said=said))
                session.flush()
                session.execute(text("INSERT INTO notes (said) VALUES ('plain')"))
            savepoint.rollback()
            session.commit()

    await site.value(site.task(write, exactly_once=True).s())
    assert await site.shop.notes() == [(None, "kept")]

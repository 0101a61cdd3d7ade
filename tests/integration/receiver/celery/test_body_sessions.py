"""What an `exactly_once` body writes through: the application's own session, or the `tx` of an eager call."""

from asyncio import to_thread

import pytest
from celery import Task, signals
from sqlalchemy import text
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

from receiver.testing import HandlerWarning
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.manual_examples import engine_of

# ruff: noqa: F811 - fixtures


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"
    number: Mapped[int] = mapped_column(primary_key=True)
    said: Mapped[str]


async def test_a_body_commits_and_only_changes_that_wait_for_a_hook_are_reported(site, monkeypatch, caplog, recwarn):
    for signal in (signals.task_success, signals.task_postrun):  # the modules of other tests have connected some
        monkeypatch.setattr(signal, "receivers", [])
    session = scoped_session(sessionmaker(engine_of(site.shop.run_dsn)))

    class Committing(Task):
        def after_return(self, *_):
            session.commit()
            session.remove()

    def discards(tx=None):
        session.add(Note(said="discarded"))
        session.rollback()
        tx.session.add(Note(said="kept"))
        session.session_factory().add(Note(said="out of any hook's reach"))

    def leaves(tx=None):
        session.add(Note(said="lost"))
        tx.session.add(Note(said="kept"))

    await site.value(site.task(discards, exactly_once=True, base=Committing).s())
    await site.value(site.task(leaves, exactly_once=True).s())
    assert HandlerWarning not in [warning.category for warning in recwarn]
    with pytest.warns(HandlerWarning) as reports:
        await site.value(site.task(leaves, exactly_once=True, base=Committing).s())
    assert f"{__file__}:{leaves.__code__.co_firstlineno}" in str(reports.pop(HandlerWarning).message)
    assert "once(session=" in caplog.text
    assert await site.shop.notes() == [(None, "kept")] * 3


async def test_changes_that_a_signal_discards_only_cause_a_warning(site, monkeypatch, caplog):
    monkeypatch.setattr(signals.task_postrun, "receivers", [])
    session = scoped_session(sessionmaker(engine_of(site.shop.run_dsn)))
    signals.task_postrun.connect(lambda **_: session.remove(), weak=False)

    class Reporting(Task):
        def on_success(self, *_):
            pass

    def abandons(tx=None):
        session.add(Note(said="abandoned"))
        tx.session.add(Note(said="kept"))

    for base in (Task, Reporting):
        task = site.task(abandons, exactly_once=True, base=base)
        await site.value(task.s())
        assert f"{task.name} has left changes" in caplog.text
    assert await site.shop.notes() == [(None, "kept")] * 2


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

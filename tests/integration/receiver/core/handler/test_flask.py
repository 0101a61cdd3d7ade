"""Flask-SQLAlchemy in a handler, with and without `transaction.join`."""

import asyncio
import threading
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy

from receiver.core.inbox.outcome import HandlerFailed
from tests.support.contract.pages import Page
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import apply, apply_together, event_of, notes

pytestmark = pytest.mark.medium


@pytest.fixture
async def shop(receiver, lane, tmp_path):
    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = engine_of(receiver.dsns.admin).url
    app.config["SQLALCHEMY_BINDS"] = {"log": f"sqlite:///{tmp_path}/log.db"}
    db = SQLAlchemy(app, engine_options={"poolclass": sa.NullPool})

    class Account(db.Model):
        id = db.Column(db.Integer, primary_key=True)
        credits = db.Column(db.Integer)

    class Note(db.Model):
        __tablename__ = "notes"
        name = db.Column(db.String(64), primary_key=True)

    class Visit(db.Model):
        __bind_key__ = "log"
        id = db.Column(db.Integer, primary_key=True)

    def create_tables():
        with app.app_context():
            db.create_all()

    await asyncio.to_thread(create_tables)
    await receiver.sql("INSERT INTO account VALUES (1, 0)")
    return SimpleNamespace(app=app, db=db, Account=Account, Note=Note, Visit=Visit)


def with_recipe(shop, book):
    recipe = {"app": shop.app, "db": shop.db, "book": book}
    exec(Page("reference/handlers.md").blocks("Your own sessions")[1], recipe)
    return recipe["on_result"]


def credit(shop):
    shop.Account.query.one().credits += 1


async def credits_of(receiver):
    return (await receiver.sql("SELECT credits FROM account"))[0]["credits"]


async def test_a_change_that_the_app_context_drops_fails_the_result(receiver, lane, shop):
    def handler(*_):
        with shop.app.app_context():
            credit(shop)

    with pytest.raises(HandlerFailed, match=f"{__file__}:{handler.__code__.co_firstlineno + 1}"):
        await apply(lane, handler)
    assert await credits_of(receiver) == 0


@pytest.mark.parametrize("commits", [False, True])
async def test_each_result_gives_one_credit(receiver, shop, commits):
    events = [event_of(number) for number in range(41)]

    def book(event):
        credit(shop)
        if commits:
            shop.db.session.commit()
        if event.event_id == events[2].event_id:
            raise LookupError

    outcomes = await apply_together(receiver, with_recipe(shop, book), events)
    assert isinstance(outcomes[2], HandlerFailed)
    assert await credits_of(receiver) == len(await receiver.inbox()) == 40


async def test_a_rollback_keeps_what_was_committed(receiver, lane, shop):
    session = shop.db.session

    def book(_):
        session.add(shop.Note(name="before"))
        session.commit()
        session.execute(sa.text("INSERT INTO notes VALUES ('undone')"))
        session.rollback()
        session.add(shop.Account(id=1))
        with pytest.raises(sa.exc.IntegrityError):
            session.commit()
        session.rollback()
        session.add(shop.Note(name="after"))

    await apply(lane, with_recipe(shop, book))
    assert await notes(receiver) == {"before", "after"}


async def test_the_sessions_listeners_run(receiver, lane, shop):
    committed = []
    sa.event.listen(shop.db.session, "before_commit", lambda session: session.add(shop.Note(name="audit")))
    sa.event.listen(shop.db.session, "after_commit", committed.append)
    await apply(lane, with_recipe(shop, lambda _: credit(shop)))
    assert (await notes(receiver), len(committed)) == ({"audit"}, 1)


async def test_another_bind_keeps_its_engine(lane, shop):
    await apply(lane, with_recipe(shop, lambda _: shop.db.session.add(shop.Visit())))
    with shop.app.app_context():
        assert shop.Visit.query.count() == 1


async def test_an_inner_app_context_joins_too(receiver, lane, shop):
    def book(_):
        with shop.app.app_context():
            credit(shop)
            shop.db.session.commit()

    await apply(lane, with_recipe(shop, book))
    assert await credits_of(receiver) == 1


async def test_a_listener_finds_its_app_after_the_commit(lane, shop):
    seen = []
    sa.event.listen(shop.db.session, "after_commit", lambda _: seen.append((current_app.name, lane.tally.committed)))
    await apply(lane, with_recipe(shop, lambda _: credit(shop)))
    assert (seen, shop.db.session.registry.registry) == ([(shop.app.name, 1)], {})


async def test_the_handlers_session_is_refused_for_a_listener_on_flasks(lane, shop):
    sa.event.listen(shop.db.session, "before_flush", lambda *_: None)
    with pytest.raises(HandlerFailed, match="before_flush"):
        await apply(lane, lambda transaction, _: transaction.session.add(shop.Note(name="a")))


async def test_concurrent_calls_and_requests_stay_apart(receiver, lane, shop):
    barrier, session = threading.Barrier(3, timeout=DEADLINE_S), shop.db.session

    def book(event):
        barrier.wait()
        session.add(shop.Note(name=event.key))
        session.commit()
        barrier.wait()
        if event.key == "failed":
            raise LookupError

    def request():
        barrier.wait()
        with shop.app.app_context():
            session.add(shop.Note(name="request"))
            session.commit()
            session.add(shop.Note(name="dropped"))
        barrier.wait()

    def handler(transaction, event):
        transaction.lock(event.key)
        with_recipe(shop, book)(transaction, event)

    # The first call on a database creates the row of the receiver's turn, which keeps all others waiting.
    await apply(lane, lambda transaction, _: transaction.lock("first"), 0)
    await asyncio.gather(
        apply(lane, handler, 1, key="stored"),
        apply(receiver.lane(receiver.dsns.admin), handler, 2, key="failed"),
        asyncio.to_thread(request),
        return_exceptions=True,
    )
    assert await notes(receiver) == {"stored", "request"}

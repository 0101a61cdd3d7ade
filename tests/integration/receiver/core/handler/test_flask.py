"""Flask-SQLAlchemy in a handler, with and without the manual's recipe."""

import asyncio
import threading
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from receiver import Router
from receiver.core.handler.mistakes import MistakeKind, Mistakes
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


def with_recipe(shop, book, *, lock=True):
    """The recipe's handler in a router, where any write outside the transaction fails the result."""
    recipe = {"app": shop.app, "db": shop.db, "book": book}
    (code,) = Page("reference/handlers.md").blocks("Flask-SQLAlchemy")
    exec(code if lock else code.replace('transaction.lock("app")', ""), recipe)
    (router := Router()).on("*")(recipe["on_result"])
    return router


def credit(shop):
    shop.Account.query.one().credits += 1


async def credits_of(receiver):
    return (await receiver.sql("SELECT credits FROM account"))[0]["credits"]


async def test_a_change_that_the_app_context_drops_is_reported(receiver, lane, shop):
    def handler(*_):
        with shop.app.app_context():
            credit(shop)

    await apply(lane, handler, mistakes=(mistakes := Mistakes()))
    assert list(mistakes.take()) == [
        (MistakeKind.UNWRITTEN_CHANGE, f"{__file__}:{handler.__code__.co_firstlineno + 1}")
    ]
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


async def test_an_inner_app_context_is_outside(lane, shop):
    def book(_):
        with shop.app.app_context():
            credit(shop)
            shop.db.session.commit()

    with pytest.raises(HandlerFailed, match="NotAllowed"):
        await apply(lane, with_recipe(shop, book))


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

    handler = with_recipe(shop, book, lock=False)
    await asyncio.gather(
        apply(lane, handler, 1, key="stored"),
        apply(receiver.lane(receiver.dsns.admin), handler, 2, key="failed"),
        asyncio.to_thread(request),
        return_exceptions=True,
    )
    assert await notes(receiver) == {"stored", "request"}

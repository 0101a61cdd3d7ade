"""`first_time` and `once` with a session of SQLAlchemy that has several engines."""
# ruff: noqa: F811 - the fixture `shop` is imported

from threading import Event

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Delete, Update, create_engine, event
from sqlalchemy.orm import Session, sessionmaker

from receiver import first_time, once
from receiver.celery import joining
from receiver.receipts import default_bind
from tests.support.receiver.fixtures.once_sessions import Base, Word, crash_first, shop, shop_dsn, url_of  # noqa: F401


@pytest.fixture(autouse=True)
def fresh_start(shop, monkeypatch):
    shop.sql("DELETE FROM receiver_messages")
    monkeypatch.setattr(default_bind, "_WARNED", Event())


@pytest.fixture
def billing(shop):
    engine = create_engine(url_of(shop.dsn))
    yield engine
    engine.dispose()


@pytest.fixture
def replica(shop):
    engine = create_engine(url_of(shop.dsn), connect_args={"init_command": "SET SESSION TRANSACTION READ ONLY"})
    yield engine
    engine.dispose()


@pytest.fixture(params=[(Update, Delete), ()], ids=["documented", "only flushes"])
def routing_session(request, shop, replica):
    class RoutingSession(Session):
        def get_bind(self, mapper=None, clause=None):
            return shop.engine if self._flushing or isinstance(clause, request.param) else replica

    return RoutingSession


def deliver(maker, connection_of=lambda session: session):
    with maker.begin() as session:
        if first_time(connection_of(session), source="bank", key=1):
            session.add(Word(word="a"))


@pytest.mark.parametrize(
    ("target", "argument"),
    [(Base, "'mapper': Word"), (Word, "'mapper': Word"), (Word.__table__, "'clause': metadata.tables['words']")],
)
def test_another_bind_warns_once(shop, billing, caplog, target, argument):
    deliver(sessionmaker(shop.engine, binds={target: shop.engine}))
    assert caplog.messages == []
    for _ in range(2):
        deliver(sessionmaker(shop.engine, binds={target: billing}))
    (warning,) = caplog.messages
    assert f"session.connection(bind_arguments={{{argument}}})" in warning


def test_the_named_connection_survives_a_failed_commit(shop, billing, caplog):
    def connection_of(session):
        return session.connection(bind_arguments={"mapper": Word})

    @event.listens_for(billing, "commit", once=True)
    def disconnect(connection):
        shop.sql(f"KILL {connection.connection.thread_id()}")

    maker = sessionmaker(shop.engine, binds={Base: billing})
    with pytest.raises(Exception, match=r"2013|2006"):
        deliver(maker, connection_of)
    for _ in range(2):
        deliver(maker, connection_of)
    assert (shop.words(), caplog.messages) == ("a", [])


def test_a_bind_key_of_flask_warns_if_it_has_a_table(shop, caplog):
    app = Flask(__name__)
    app.config.update(SQLALCHEMY_DATABASE_URI=url_of(shop.dsn), SQLALCHEMY_BINDS={"billing": url_of(shop.dsn)})
    db = SQLAlchemy(app)
    with app.app_context():
        assert (first_time(db.session, source="bank", key=1), caplog.messages) == (True, [])
        db.Table("payments", db.Column("id", db.Integer), bind_key="billing")
        assert first_time(db.session, source="bank", key=2)
        db.session.remove()
        db.engine.dispose()
    assert "the table payments" in caplog.text


def test_a_get_bind_that_raises_breaks_no_call(shop, billing):
    asked = []

    class Picky(Session):
        def get_bind(self, mapper=None, clause=None):
            if mapper is not None:
                asked.append(mapper.class_)
                raise LookupError
            return shop.engine

    with Picky(binds={Base: billing}) as session:
        assert (first_time(session, source="bank", key=1), asked) == (True, [Word])


def test_a_key_goes_to_the_primary(shop, replica, routing_session, caplog):
    for _ in range(2):
        deliver(sessionmaker(class_=routing_session, binds={Base: replica}))
    assert (shop.words(), caplog.messages) == ("a", [])


def test_a_task_goes_to_the_primary(shop, routing_session):
    @shop.task()
    def task():
        return "done"

    with routing_session() as session, joining(session):
        result = task.delay()
        session.commit()
    assert shop.finish(result) == "done"


def test_a_receipt_goes_to_the_primary(shop, routing_session):
    @once(session=sessionmaker(class_=routing_session))
    def write(session):
        session.add(Word(word="a"))

    @shop.task(acks_late=True)
    def work():
        write()
        crash_first()

    shop.finish(work.delay())
    assert (shop.words(), shop.receipts()) == ("a", 1)

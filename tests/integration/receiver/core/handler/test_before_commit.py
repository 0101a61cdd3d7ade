"""A `before_commit` listener sees in a handler's session what it sees in `Session.begin()`."""

import asyncio

import pytest
from sqlalchemy import Integer, event
from sqlalchemy.orm import DeclarativeBase, Session, mapped_column

from receiver import Router
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import Note, apply, notes

pytestmark = pytest.mark.usefixtures("lane")


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id = mapped_column(Integer, primary_key=True)
    cents = mapped_column(Integer)


def audit(session):
    for kind in ("new", "dirty", "deleted"):
        session.add_all([Note(name=f"{kind} {one.id}") for one in getattr(session, kind) if type(one) is Account])


def book(session):
    event.listen(session, "before_commit", audit)
    changed, closed = session.get(Account, 1), session.get(Account, 2)
    session.add(Account(id=3, cents=3))
    session.flush()  # so no listener sees this one
    changed.cents += 10
    session.delete(closed)
    session.add(Account(id=4, cents=4))


def plain(tx, _):
    book(tx.session)


async def asynchronous(tx, _):
    await tx.session.run_sync(book)


def wrapped_router(tx, event):
    (router := Router()).on("*")(plain)
    return router(tx, event)


@pytest.mark.parametrize("handler", [plain, asynchronous, wrapped_router])
async def test_an_audit_leaves_the_rows_of_a_plain_transaction(receiver, lane, handler):
    def in_plain_transaction():
        with Session(engine_of(receiver.dsns.admin)) as session, session.begin():
            book(session)

    async def rows_after(work):
        await receiver.sql("CREATE TABLE accounts (id INT PRIMARY KEY, cents INT)")
        await receiver.sql("INSERT INTO accounts VALUES (1, 1), (2, 2)")
        await work
        rows = await notes(receiver), await receiver.sql("SELECT * FROM accounts ORDER BY id")
        await receiver.sql("DROP TABLE accounts")
        await receiver.sql("DELETE FROM notes")
        return rows

    expected = await rows_after(asyncio.to_thread(in_plain_transaction))
    assert expected[0] == {"new 4", "dirty 1", "deleted 2"}
    assert await rows_after(apply(lane, handler)) == expected


async def test_a_flush_that_fails_after_the_listener_fails_the_event_at_the_handler(receiver, lane):
    def handler(tx, _):
        event.listen(tx.session, "before_commit", audit)
        tx.session.add(Note(name="taken"))

    await receiver.sql("INSERT INTO notes VALUES ('taken')")
    with pytest.raises(HandlerFailed, match="IntegrityError") as failed:
        await apply(lane, handler)
    assert (failed.value.line, await receiver.inbox()) == (f"{__file__}:{handler.__code__.co_firstlineno}", [])

"""A coroutine that nobody can await any more fails its event, also if only garbage keeps it alive."""

import asyncio
import gc
from contextlib import suppress
from contextvars import Context

import pytest
from sqlalchemy.exc import IntegrityError

from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.notes_table import Note, add, apply, notes

pytestmark = pytest.mark.usefixtures("lane")


@pytest.fixture(autouse=True)
def collections():
    """Switch the collector off, so that no test passes by its luck. Returns the generations collected all the same."""

    def note(phase, info):
        if phase == "start":
            started.append(info["generation"])

    started = []
    gc.disable()
    gc.callbacks.append(note)
    yield started
    gc.callbacks.remove(note)
    gc.enable()


async def credit(target):
    await target.execute(add("credit"))


async def notify():
    """Like a method of Django's ORM, it gets nothing of the transaction."""


async def catches_a_duplicate(tx, _):
    _forgotten = credit(tx)
    await tx.execute(add("twice"))
    with suppress(IntegrityError):
        async with tx.session.begin_nested():
            tx.session.add(Note(name="twice"))


def plain_catches_a_duplicate(tx, _):
    _forgotten = credit(tx.session)
    tx.execute(add("twice"))
    with suppress(IntegrityError), tx.session.begin_nested():
        tx.session.add(Note(name="twice"))


async def keeps_an_error(given, *_):
    _forgotten = [notify()]
    try:
        raise LookupError
    except LookupError as error:
        _cycle = error


async def helper_of_the_session(tx, _):
    await keeps_an_error(tx.session)


async def helper_of_the_connection(tx, _):
    tx.session.add(Note(name="added"))
    await keeps_an_error(tx.connection)


async def forgets_to_flush(tx, _):
    tx.session.add(Note(name="added"))
    tx.session.flush()


class Service:
    def __init__(self, session):
        self.session = session
        self.forgotten = self.book()

    async def book(self):
        await credit(self.session)


async def object_in_a_cycle(tx, _):
    Service(tx.session)


async def outlasts_a_collection(tx, _):
    service = Service(tx.session)
    gc.collect()
    del service


@pytest.mark.parametrize(
    ("handler", "name"),
    [
        (catches_a_duplicate, "credit"),
        (plain_catches_a_duplicate, "credit"),
        (keeps_an_error, "notify"),
        (helper_of_the_session, "notify"),
        (helper_of_the_connection, "notify"),
        (forgets_to_flush, "flush"),
        (object_in_a_cycle, "book"),
        (outlasts_a_collection, "book"),
    ],
)
async def test_a_forgotten_coroutine_in_a_cycle_fails_its_event(receiver, lane, handler, name):
    with pytest.raises(HandlerFailed, match=rf"{name}\(\) was called without await"):
        await apply(lane, handler)
    assert (await receiver.inbox(), await notes(receiver)) == ([], set())


async def insert_twice(tx):
    for _ in range(2):
        with suppress(IntegrityError):
            async with tx.session.begin_nested():
                tx.session.add(Note(name="once"))


async def test_a_coroutine_that_is_kept_for_later_is_no_mistake_beside_a_caught_error(receiver, lane):
    async def handler(tx, _):
        pending.append(coroutine := notify())
        try:
            await insert_twice(tx)
            raise LookupError(coroutine)
        except LookupError as error:
            _cycle = error

    pending = []
    await apply(lane, handler)
    await pending.pop()
    assert await notes(receiver) == {"once"}


async def test_the_garbage_of_others_fails_no_event(receiver, lane):
    async def handler(tx, _):
        pending.append(credit(tx))  # a reason to collect

    pending = []
    await keeps_an_error(None)
    with pytest.warns(RuntimeWarning, match="notify"):
        assert (await apply(lane, handler)).applied
    pending.pop().close()


async def test_a_handler_that_catches_an_error_and_starts_a_task_costs_no_collection(lane, collections):
    async def handler(tx, _):
        await insert_twice(tx)
        tasks.append(Context().run(asyncio.create_task, asyncio.wait_for(notify(), 60)))

    tasks = []
    await apply(lane, handler)
    await tasks[0]
    assert collections == []


@pytest.mark.parametrize("kind", ["async", "plain"])
async def test_nothing_is_searched_after_a_usual_handler(receiver, lane, monkeypatch, kind):
    async def asynchronous(tx, _):
        await tx.execute(add("a"))
        await tx.connection.execute(add("b"))
        async with tx.session.begin_nested():
            tx.session.add(Note(name="c"))

    def plain(tx, _):
        tx.execute(add("a"))
        tx.connection.execute(add("b"))
        tx.session.add(Note(name="c"))

    monkeypatch.delattr(gc, "get_objects")
    await apply(lane, asynchronous if kind == "async" else plain)
    assert await notes(receiver) == {"a", "b", "c"}

"""A plain function that wraps async code is repeated on the event loop, and any other is not."""

import asyncio

import pytest
from sqlalchemy import select

from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.notes_table import Note, apply, notes

pytestmark = pytest.mark.usefixtures("lane")


async def test_the_failure_of_a_wrapped_function_is_its_own(lane):
    async def book(session):
        await session.stream(select(Note))
        raise LookupError

    with pytest.raises(HandlerFailed, match="LookupError") as failed:
        await apply(lane, lambda tx, _: book(tx.session))
    assert failed.value.line == f"{__file__}:{book.__code__.co_firstlineno + 2}"


@pytest.mark.parametrize(
    "read", [lambda session: session.query(Note).all(), lambda session: session.get(Note, "a")], ids=["query", "get"]
)
async def test_a_blocking_function_keeps_the_failure_of_the_coroutine_that_it_returns(receiver, lane, read):
    async def notify():
        raise ConnectionError

    def handler(tx, _):
        read(tx.session)
        tx.session.add(Note(name="booked"))
        return notify()

    with pytest.raises(HandlerFailed, match="ConnectionError") as failed:
        await apply(lane, handler)
    assert (failed.value.line, await notes(receiver)) == (f"{__file__}:{notify.__code__.co_firstlineno + 1}", set())


def raises_the_words_of_asyncio(_):
    raise RuntimeError("no running event loop")


async def fails():
    raise RuntimeError


@pytest.mark.parametrize(
    "mistake",
    [raises_the_words_of_asyncio, lambda tx: tx.session.qurey, lambda _: asyncio.run(fails()), lambda _: fails()],
    ids=["the words of asyncio", "a typo", "in a loop of its own", "in a coroutine that got nothing blocking"],
)
async def test_a_failure_that_the_loop_would_not_mend_is_not_repeated(lane, mistake):
    calls = []

    def handler(tx, event):
        calls.append(event)
        return mistake(tx)

    with pytest.raises(HandlerFailed):
        await apply(lane, handler)
    assert len(calls) == 1


async def test_a_plain_function_may_ask_whether_its_session_is_async(receiver, lane):
    await apply(lane, lambda tx, _: tx.session.add(Note(name=str(hasattr(tx.session, "run_sync")))))
    assert await notes(receiver) == {"False"}

"""A plain function that cannot run the async code that it wraps is refused with advice, and called only once."""

import asyncio

import pytest
from sqlalchemy import select

from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.notes_table import Note, apply, notes

pytestmark = pytest.mark.usefixtures("lane")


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


async def fails():
    raise RuntimeError


async def book(session):
    session.add(Note(name="booked"))
    await session.execute(select(Note))


@pytest.mark.parametrize(
    ("mistake", "gets_advice"),
    [
        pytest.param(lambda tx: book(tx.session), True, id="passes the blocking session"),
        pytest.param(lambda _: asyncio.get_running_loop(), True, id="needs the loop"),
        pytest.param(lambda tx: tx.session.qurey, False, id="a typo"),
        pytest.param(lambda _: asyncio.run(fails()), False, id="fails in a loop of its own"),
        pytest.param(lambda _: fails(), False, id="fails in a coroutine that got nothing blocking"),
    ],
)
async def test_a_wrapper_that_fails_is_not_repeated(receiver, lane, mistake, gets_advice):
    calls = []

    def handler(tx, event):
        calls.append(event)
        return mistake(tx)

    with pytest.raises(HandlerFailed) as failed:
        await apply(lane, handler)
    assert (len(calls), "`async def`" in str(failed.value), await notes(receiver)) == (1, gets_advice, set())


async def test_a_plain_function_may_ask_whether_its_session_is_async(receiver, lane):
    await apply(lane, lambda tx, _: tx.session.add(Note(name=str(hasattr(tx.session, "run_sync")))))
    assert await notes(receiver) == {"False"}

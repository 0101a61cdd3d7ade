"""The shapes that a handler can have. Each inserts one row into `shapes`, which has no key that would hide a second."""

import asyncio
import threading
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, update_wrapper, wraps

from asgiref.sync import async_to_sync, sync_to_async
from sqlalchemy import text

TABLE = "CREATE TABLE shapes (event_id CHAR(32) NOT NULL)"
USER = ContextVar("user")


def row(event):
    return text("INSERT INTO shapes VALUES (:id)").bindparams(id=event.event_id)


async def awaits(tx, event):
    await tx.execute(row(event))


def blocks(tx, event):
    assert threading.current_thread() is not threading.main_thread()
    tx.execute(row(event))


async def awaits_a_thread(tx, event):
    await asyncio.to_thread(blocks, tx, event)


async def with_session(session, event):
    await session.execute(row(event))


async def swallows(session, event):
    with suppress(Exception):
        await session.execute(row(event))


async def in_savepoint(session, event):
    async with session.begin_nested():
        await session.execute(row(event))


async def streams(session, event):
    async for _ in await session.stream(text("SELECT 1")):
        await session.execute(row(event))


async def streams_and_swallows(session, event):
    with suppress(Exception):
        await streams(session, event)


async def raises_its_own(session, event):
    try:
        await session.execute(row(event))
    except Exception:  # noqa: BLE001
        raise LookupError from None


async def awaits_it(awaitable):
    await awaitable


def with_sync_session(session, event):
    session.execute(row(event))


def wrapped(function):
    def wrapper(*arguments):
        return function(*arguments)

    return wrapper


@wraps(with_sync_session)
def runs_sync(tx, event):
    return tx.session.run_sync(with_sync_session, event)


@wraps(awaits_a_thread)
def runs_a_loop(tx, event):
    asyncio.run(awaits_a_thread(tx, event))


@wraps(awaits_a_thread)
def runs_asgiref(tx, event):
    async_to_sync(awaits_a_thread)(tx, event)


def sets_a_variable(tx, event):
    async def reads():
        await awaits(tx, USER.get())

    USER.set(event)
    return reads()


def blocks_then_awaits(tx, event):
    blocks(tx, event)
    return asyncio.sleep(0)


class Async:
    async def __call__(self, tx, event):
        await awaits(tx, event)


class Plain:
    def __call__(self, tx, event):
        blocks(tx, event)
        return "a value"


class Decorator:
    def __init__(self, function):
        update_wrapper(self, function)

    def __call__(self, *arguments):
        return self.__wrapped__(*arguments)


SHAPES = {
    "async": awaits,
    "plain": blocks,
    "a partial of async": partial(awaits),
    "a partial of plain": partial(blocks),
    "an async object": Async(),
    "a plain object": Plain(),
    "a bound method": Async().__call__,
    "an object around async": Decorator(awaits),
    "an object around plain": Decorator(blocks),
    "a wrapper around async": wrapped(awaits),
    "a wrapper around plain": wrapped(blocks),
    "a named wrapper around async": wraps(awaits)(wrapped(awaits)),
    "a named wrapper around plain": wraps(blocks)(wrapped(blocks)),
    "a wrapper that sets a context variable": sets_a_variable,
    "a wrapper that blocks and returns a coroutine": blocks_then_awaits,
    "async_to_sync": async_to_sync(awaits_a_thread),
    "sync_to_async of a wrapper": sync_to_async(wrapped(awaits)),
    "execute": lambda tx, event: tx.execute(row(event)),
    "session.execute": lambda tx, event: tx.session.execute(row(event)),
    "the session for a thread": lambda tx, event: asyncio.to_thread(with_sync_session, tx.session, event),
    "wait_for of async": lambda tx, event: asyncio.wait_for(awaits(tx, event), 60),
}

# Plain functions that cannot run the async code which they wrap.
REFUSED = {
    "a named wrapper with run_sync": runs_sync,
    "a named wrapper with asyncio.run": runs_a_loop,
    "a named wrapper with async_to_sync": runs_asgiref,
    "connection.run_sync": lambda tx, event: tx.connection.run_sync(with_sync_session, event),
    "the session for async": lambda tx, event: with_session(tx.session, event),
    "the session for async that catches": lambda tx, event: swallows(tx.session, event),
    "the session for a savepoint": lambda tx, event: in_savepoint(tx.session, event),
    "the session for stream": lambda tx, event: streams(tx.session, event),
    "the connection for stream": lambda tx, event: streams(tx.connection, event),
    "the session for stream that catches": lambda tx, event: streams_and_swallows(tx.session, event),
    "the session for async with its own error": lambda tx, event: raises_its_own(tx.session, event),
    "execute for async": lambda tx, event: awaits_it(tx.execute(row(event))),
    "a task of the running loop": lambda tx, event: asyncio.get_running_loop().create_task(awaits(tx, event)),
    "a task of the thread's loop": lambda tx, event: asyncio.get_event_loop().create_task(awaits(tx, event)),
    "gather of async": lambda tx, event: asyncio.gather(awaits(tx, event), asyncio.sleep(0)),
    "gather of execute": lambda tx, event: asyncio.gather(tx.execute(row(event)), tx.execute("DO 1")),
    "gather of fetch": lambda tx, event: asyncio.gather(tx.fetch("SELECT 1"), tx.execute(row(event))),
    "create_task of async": lambda tx, event: asyncio.create_task(awaits(tx, event)),
    "create_task of execute": lambda tx, event: asyncio.create_task(tx.execute(row(event))),
    "ensure_future of async": lambda tx, event: asyncio.ensure_future(awaits(tx, event)),
    "ensure_future of execute": lambda tx, event: asyncio.ensure_future(tx.execute(row(event))),
    "wait_for of execute": lambda tx, event: asyncio.wait_for(tx.execute(row(event)), 60),
    "shield of session.execute": lambda tx, event: asyncio.shield(tx.session.execute(row(event))),
}

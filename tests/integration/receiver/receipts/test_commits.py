"""The warning for a `commit()` inside `once(session=...)`."""
# ruff: noqa: F811 - the fixture `shop` is imported

import asyncio
import linecache
import re
from functools import partial

import pytest
from sqlalchemy import text
from sqlalchemy.orm import Session, sessionmaker

from receiver import once
from tests.support.receiver.fixtures.once_sessions import Sessions, Word, shop, shop_dsn  # noqa: F401


def warned_lines(caplog):
    messages = [record.getMessage() for record in caplog.records if "first_time" in record.getMessage()]
    places = [re.search(r"(\S+):(\d+)", message) for message in messages]
    return [linecache.getline(place[1], int(place[2])).strip() for place in places]


def by_session(session):
    session.commit()


def by_block(session):
    with session.begin():
        session.add(Word(word="a"))


def by_connection(session):
    session.connection().commit()


def by_driver(session):
    session.connection().connection.commit()


def by_text(session):
    session.execute(text("commit;"))


def by_scoped(session):
    session.commit()


def by_flask(session):
    session.commit()


@pytest.mark.parametrize(
    ("kind", "function", "line"),
    [
        ("maker", by_session, "session.commit()"),
        ("maker", by_block, "with session.begin():"),
        ("maker", by_connection, "session.connection().commit()"),
        ("maker", by_driver, "session.connection().connection.commit()"),
        ("maker", by_text, 'session.execute(text("commit;"))'),
        ("scoped", by_scoped, "session.commit()"),
        ("flask", by_flask, "session.commit()"),
    ],
)
def test_the_first_commit_of_a_function_warns_with_its_line(shop, caplog, kind, function, line):
    sessions = Sessions(kind, shop.dsn)
    bound = () if kind == "maker" else (sessions.factory,)
    with sessions.opened():
        for _ in range(2):
            once(partial(function, *bound), session=sessions.factory)()
    assert warned_lines(caplog) == [line]


def test_an_async_function_warns_with_its_line_or_else_its_beginning(shop, caplog):
    sessions = Sessions("async", shop.dsn)

    async def by_await(session):
        await session.commit()

    async def by_async_block(session):
        async with session.begin():
            session.add(Word(word="a"))

    async def in_another_task(session):
        await asyncio.shield(session.commit())

    async def without_commit(session):
        await once(inner, session=sessions.factory)()

    async def inner(session):
        session.add(Word(word="b"))

    async def work():
        for function in (by_await, by_async_block, in_another_task, without_commit):
            await once(function, session=sessions.factory)()
        await sessions.engine.dispose()

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(work())
    assert (shop.words(), warned_lines(caplog)) == (
        "ab",
        ["await session.commit()", "async with session.begin():", "async def in_another_task(session):"],
    )


def test_neither_our_own_commits_nor_savepoints_nor_other_sessions_warn(shop, caplog):
    class OwnSession(Session):
        def commit(self):
            super().commit()

    factory = sessionmaker(shop.engine, class_=OwnSession)

    @once(session=factory)
    def inner(session):
        session.add(Word(word="a"))

    @shop.task()
    @once(session=factory)
    def outer(session):
        inner()
        with session.begin_nested():
            session.add(Word(word="b"))
        inner(session=session)
        with Session(shop.engine) as second, second.begin():
            second.get(Word, 1)

    shop.finish(outer.delay())
    assert (shop.words(), warned_lines(caplog)) == ("aab", [])

    @once(session=factory)
    def committing(session):
        session.commit()

    committing()
    assert warned_lines(caplog) == ["session.commit()"]

"""A transaction with `first_time` loses its COMMIT, or the OK to it. The next delivery decides."""
# ruff: noqa: F811 - the fixture `shop` is imported

import asyncio

import pytest
from sqlalchemy import create_engine
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

from receiver import first_time
from tests.support.receiver.fixtures.once_sessions import Word, shop, shop_dsn, url_of  # noqa: F401
from toxiproxy import CutBeforeCommit, DropCommitOk, End, MySQLProxy


def deliver(engine, key):
    with Session(engine) as session, session.begin():
        if is_new := first_time(session, source="bank", key=key):
            session.add(Word(word="a"))
    return is_new


@pytest.mark.parametrize(("fault", "was_committed"), [(CutBeforeCommit, False), (DropCommitOk, True)])
async def test_the_caller_gets_an_error_and_the_next_delivery_leaves_one_row(shop, fault, was_committed):
    async with MySQLProxy(*shop.dsn.hosts[0]) as proxy:
        engine = create_engine(url_of(shop.dsn.with_host("127.0.0.1", proxy.port), "pymysql"))
        armed = proxy.arm(fault(End.RST))
        with pytest.raises(OperationalError):
            await asyncio.to_thread(deliver, engine, fault.__name__)
        assert armed.fired
        assert await asyncio.to_thread(shop.words) == "a" * was_committed

        assert await asyncio.to_thread(deliver, engine, fault.__name__) is not was_committed
        assert await asyncio.to_thread(shop.words) == "a"
        await asyncio.to_thread(engine.dispose)

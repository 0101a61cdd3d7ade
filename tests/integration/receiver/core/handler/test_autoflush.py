"""`execute`, `execute_later` and `fetch` come after the changes that the call's sessions have yet to write."""

import asyncio

import pytest
from sqlalchemy import Integer
from sqlalchemy.orm import DeclarativeBase, mapped_column, sessionmaker

from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import apply

pytestmark = pytest.mark.lowest

ADD_TEN = "UPDATE wallets SET cents = cents + 10"


class Base(DeclarativeBase):
    pass


class Wallet(Base):
    __tablename__ = "wallets"
    id = mapped_column(Integer, primary_key=True)
    cents = mapped_column(Integer)


@pytest.fixture
async def cents(receiver):
    async def read():
        return [row["cents"] for row in await receiver.sql("SELECT cents FROM wallets ORDER BY id")]

    await receiver.sql("CREATE TABLE wallets (id INT AUTO_INCREMENT PRIMARY KEY, cents INT)")
    await receiver.sql("INSERT INTO wallets VALUES (1, 0), (2, 0)")
    return read


@pytest.mark.parametrize("method", ["execute", "execute_later"])
@pytest.mark.parametrize("kind", ["plain", "async", "joined"])
async def test_a_statement_comes_after_the_sessions_changes(receiver, lane, cents, kind, method):
    def change(session):
        for wallet in session.query(Wallet).all():
            wallet.cents += 1
        session.add(Wallet(id=3, cents=2))

    def plain(transaction, _):
        change(transaction.session)
        getattr(transaction, method)(ADD_TEN)

    async def asynchronous(transaction, _):
        await transaction.session.run_sync(change)
        if waiting := getattr(transaction, method)(ADD_TEN):
            await waiting

    def joined(transaction, _):
        with transaction.join(sessionmaker(engine_of(receiver.dsns.admin))) as session:
            change(session)
            getattr(transaction, method)(ADD_TEN)
            session.commit()

    await apply(lane, {"plain": plain, "async": asynchronous, "joined": joined}[kind])
    assert await cents() == [11, 11, 12]


async def test_concurrent_queries_all_wait_for_the_flush(lane, cents):
    async def handler(transaction, _):
        transaction.session.add_all([Wallet(cents=1), Wallet(cents=2)])
        sums.extend(await asyncio.gather(*(transaction.fetch("SELECT SUM(cents) FROM wallets") for _ in range(3))))

    sums = []
    await apply(lane, handler)
    assert sums == [[(3,)]] * 3


async def test_a_flush_that_needs_an_answer_cannot_be_queued(lane, cents):
    async def handler(transaction, _):
        transaction.session.add(Wallet(cents=1))
        transaction.execute_later(ADD_TEN)

    with pytest.raises(HandlerFailed, match=r"await session\.flush"):
        await apply(lane, handler)


async def test_a_queued_flush_still_notices_a_missing_row(lane, cents):
    async def handler(transaction, _):
        wallet = await transaction.session.get_one(Wallet, 1)
        await transaction.execute("DELETE FROM wallets")
        wallet.cents += 1
        transaction.execute_later(ADD_TEN)

    with pytest.raises(HandlerFailed, match="LookupError"):
        await apply(lane, handler)


async def test_no_autoflush_is_respected(lane, cents):
    def handler(transaction, _):
        with transaction.session.no_autoflush:
            transaction.session.add(Wallet(cents=1))
            transaction.execute(ADD_TEN)

    await apply(lane, handler)
    assert await cents() == [10, 10, 1]

"""`receiver.testing` beside the usual tools of a test suite. Each piece of its advice is followed."""

import asyncio
import re
from datetime import UTC, datetime

import freezegun
import pytest

from receiver.testing import apply, apply_sync, make_event
from tests.support.receiver.fixtures.manual_examples import engine_of

CREDIT = "UPDATE wallets SET cents = cents + 5"
NOON = datetime(2024, 1, 1, 12, tzinfo=UTC)


def credit(tx, event):
    tx.execute(CREDIT)


@pytest.fixture
async def dsn(receiver):
    await receiver.sql("CREATE TABLE wallets (id INT PRIMARY KEY, cents INT NOT NULL)")
    await receiver.sql("INSERT INTO wallets VALUES (1, 0)")
    return receiver.dsns.admin.render()


async def cents(receiver):
    return (await receiver.sql("SELECT cents FROM wallets"))[0]["cents"]


async def test_an_event_has_the_frozen_time(receiver, dsn):
    async def credit_later(tx, event):
        await asyncio.sleep(0.001)
        await tx.execute(CREDIT)

    with freezegun.freeze_time(NOON, real_asyncio=True, ignore=["_pytest", "testcontainers"]):
        event, named = make_event(), make_event(occurred_at=datetime.now(UTC))
        assert await apply(credit_later, event, dsn=dsn) == "applied"

    assert (event.occurred_at, named.occurred_at, await cents(receiver)) == (NOON, NOON, 5)


async def test_a_test_with_uncommitted_rows_is_told_to_commit(receiver, dsn):
    def users_test():
        event = make_event()
        with engine_of(receiver.dsns.admin).connect() as connection:
            connection.exec_driver_sql("UPDATE wallets SET cents = 100")
            with pytest.raises(RuntimeError, match="commit those rows"):
                apply_sync(credit, event, dsn=dsn)
            connection.commit()
        return apply_sync(credit, event, dsn=dsn)

    assert (await asyncio.to_thread(users_test), await cents(receiver)) == ("applied", 105)


@pytest.mark.parametrize("limit", [{"timeout_s": 1}, {}], ids=["short", "default"])
async def test_a_pause_is_told_a_timeout_that_mysql_keeps_too(receiver, dsn, limit):
    async def paused(tx, event):
        await tx.execute(CREDIT)
        await asyncio.Event().wait()

    async def allowed_pause(tx, event):
        await tx.execute("UPDATE wallets SET cents = cents + @@wait_timeout")

    with pytest.raises(TimeoutError) as raised:
        await apply(paused, make_event(), dsn=dsn, **limit)
    advised_s = int(re.findall(r"timeout_s=(\d+)", str(raised.value))[-1])
    await apply(allowed_pause, make_event(), dsn=dsn, timeout_s=advised_s)

    assert await cents(receiver) == advised_s


async def test_a_timeout_of_the_handlers_own_is_raised_as_it_is(dsn):
    own = TimeoutError()

    async def impatient(tx, event):
        raise own

    with pytest.raises(TimeoutError) as raised:
        await apply(impatient, make_event(), dsn=dsn)
    assert raised.value is own

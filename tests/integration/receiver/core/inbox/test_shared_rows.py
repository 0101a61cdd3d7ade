"""What a batch does to an application that uses the same rows, and what RECEIVER_BATCH_SIZE changes."""

import asyncio
from itertools import count

import pymysql
import pytest

from receiver import Receiver, Router
from tests.support.database.admin import session
from tests.support.processes.waiting import DEADLINE_S, eventually
from tests.support.receiver.fixtures.database import PATIENT
from tests.support.receiver.fixtures.process import cancelled_task
from tests.support.wire.events import an_event, an_id

CREDIT = "UPDATE wallets SET balance = balance + 100 WHERE id = :id"


@pytest.fixture(autouse=True)
async def wallets(receiver):
    await receiver.sql("CREATE TABLE wallets (id INT PRIMARY KEY, balance INT NOT NULL)")
    await receiver.sql("INSERT INTO wallets VALUES (1, 0), (2, 0)")
    await receiver.create_turn()


async def balances(receiver):
    return [row["balance"] for row in await receiver.sql("SELECT balance FROM wallets ORDER BY id")]


def results(numbers):
    return [an_event(number, task_id=an_id(number, kind="c")) for number in numbers]


@pytest.mark.parametrize(("batch_size", "errno", "expected"), [(None, 1213, [100, 100]), (1, None, [99, 101])])
async def test_only_a_batch_deadlocks_with_a_transfer(receiver, monkeypatch, batch_size, errno, expected):
    monkeypatch.setattr("receiver.core.inbox.calls.run.BATCH_LIMIT_S", DEADLINE_S)
    first, second = results([1, 2])
    holds_wallet_2, transfer_waits = asyncio.Event(), asyncio.Event()

    async def credit(transaction, event):
        if event is first:
            await transaction.execute(CREDIT, {"id": 2})
            holds_wallet_2.set()
        await transfer_waits.wait()
        if event is second:
            await transaction.execute(CREDIT, {"id": 1})

    async def finish_transfer():
        try:
            await application.sql("UPDATE wallets SET balance = balance + 1 WHERE id = 2")
        except pymysql.OperationalError as error:
            return error.args[0]
        await application.sql("COMMIT")
        return None

    queue = receiver.queue(credit, times=PATIENT, budget_s=DEADLINE_S, batch_size=batch_size, has_only_written=True)
    async with session(receiver.dsns.admin) as application:
        await application.sql("BEGIN")
        await application.sql("UPDATE wallets SET balance = balance - 1 WHERE id = 1")
        storing = asyncio.gather(queue.apply(first), queue.apply(second))
        await asyncio.wait_for(holds_wallet_2.wait(), DEADLINE_S)
        transfer = asyncio.create_task(finish_transfer())
        await receiver.until_waiting(1)
        transfer_waits.set()
        assert await transfer == errno
    await storing
    assert await balances(receiver) == expected


@pytest.mark.parametrize("receivers", [1, 2])
async def test_a_handler_that_deadlocks_by_itself_finishes(receiver, receivers):
    calls, errors = count(), []
    locked = {1: asyncio.Event(), 2: asyncio.Event()}

    async def credit_both(transaction, event):
        await transaction.lock(event.task_id)  # this name does not cover the wallets
        first, second = (1, 2) if next(calls) % 2 else (2, 1)
        try:
            await transaction.execute(CREDIT, {"id": first})
            locked[first].set()
            await locked[second].wait()
            await transaction.execute(CREDIT, {"id": second})
        except Exception as error:
            errors.append(str(error))
            raise

    queues = [receiver.queue(credit_both) for _ in range(receivers)]
    events = results(range(1, 41))
    await asyncio.gather(*(queues[number % receivers].apply(event) for number, event in enumerate(events)))
    assert any("1213" in error for error in errors)
    assert await balances(receiver) == [4000, 4000]


async def test_the_batch_size_limits_the_transactions_of_a_receiver(receiver, api, variables):
    await receiver.sql("CREATE TABLE batches (size INT)")
    router = Router()

    @router.on("*", batch=True)
    async def note_size(transaction, events):
        await transaction.execute("INSERT INTO batches VALUES (:size)", {"size": len(events)})

    for _ in range(12):
        await cancelled_task(api)
    async with Receiver(router, variables=variables | {"RECEIVER_BATCH_SIZE": "2"}):
        await eventually(receiver.inbox, lambda rows: len(rows) == 12)
    assert await receiver.sql("SELECT MAX(size) AS size FROM batches") == [{"size": 2}]

"""Calls that pass the same name to `transaction.lock` run one after the other."""

import asyncio
import json
from contextlib import ExitStack

import pytest

from receiver import Router, testing
from receiver.core.handler.call import Handler
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.records.locks import rows_of
from tests.support.database.admin import session
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.database import NAME, PATIENT
from tests.support.receiver.fixtures.notes_table import BUDGET_S, event_of
from tests.support.wire.events import QUEUE

READ = "SELECT total FROM counter"
WRITE = "UPDATE counter SET total = :total"


async def count_async(transaction, _):
    await transaction.lock("counter")
    ((total,),) = await transaction.fetch(READ)
    await transaction.execute(WRITE, {"total": total + 1})


def count_plain(transaction, _):
    transaction.lock("counter")
    ((total,),) = transaction.fetch(READ)
    transaction.execute_later(WRITE, {"total": total + 1})


batches = Router()


@batches.on("*", batch=True)
async def count_batch(transaction, events):
    await transaction.lock("counter")
    ((total,),) = await transaction.fetch(READ)
    await transaction.execute(WRITE, {"total": total + len(events)})


@pytest.fixture
async def total(receiver):
    await receiver.sql("CREATE TABLE counter (total INT NOT NULL)")
    await receiver.sql("INSERT INTO counter VALUES (0)")

    async def total():
        return (await receiver.sql(READ))[0]["total"]

    return total


def store(receiver, handler, number, name=NAME):
    """Store a result with the account that has only SELECT, INSERT and UPDATE."""
    target = UncheckedStore(
        receiver.lane(times=PATIENT), consumer_name=name, queue_id=QUEUE, on_result=Handler(handler)
    )
    return asyncio.create_task(target.apply(event_of(number), budget_s=BUDGET_S))


@pytest.mark.older_mysql
@pytest.mark.oceanbase
@pytest.mark.parametrize(
    "handler",
    [count_async, count_plain, batches, lambda transaction, event: count_async(transaction, event)],  # noqa: PLW0108
    ids=["async", "plain", "batch", "wrapped"],
)
async def test_two_receivers_lose_no_update(receiver, total, handler):
    queues = [receiver.queue(handler), receiver.queue(handler)]
    await asyncio.gather(*(queues[number % 2].apply(event_of(number)) for number in range(40)))
    assert await total() == 40


@pytest.mark.parametrize("has_row", [False, True], ids=["first use", "later use"])
@pytest.mark.parametrize("commits", [True, False])
async def test_only_the_same_name_waits_until_the_transaction_ends(receiver, total, commits, has_row):
    locked, ending = asyncio.Event(), asyncio.Event()

    async def hold(transaction, event):
        await count_async(transaction, event)
        locked.set()
        await ending.wait()
        if not commits:
            raise LookupError

    await receiver.create_turn()
    if has_row:
        await store(receiver, lambda transaction, _: transaction.lock("counter"), 0)
    holding = store(receiver, hold, 1)
    await asyncio.wait_for(locked.wait(), DEADLINE_S)
    waiting = store(receiver, count_async, 2, name="second")
    await receiver.until_waiting(1)
    await store(receiver, lambda transaction, _: transaction.lock("another name"), 3)
    ending.set()
    await asyncio.gather(holding, return_exceptions=True)
    await waiting
    assert await total() == 1 + commits


async def test_names_that_mysql_takes_for_equal_share_a_lock(receiver):
    letters = [chr(code) for code in (*range(0x41, 0x180), *range(0x391, 0x3CF), *range(0x410, 0x460))]
    rows = await receiver.sql(
        "SELECT JSON_ARRAYAGG(name) AS names FROM JSON_TABLE(%s, '$[*]' COLUMNS (name VARCHAR(9) PATH '$')) AS given"
        " GROUP BY CONVERT(name USING utf8mb4) COLLATE utf8mb4_0900_ai_ci HAVING COUNT(*) > 1",
        json.dumps([*filter(str.isalpha, letters), "ss", "ae", "oe", "ij"]),
    )
    groups = [json.loads(row["names"]) for row in rows] + [["Ann", "ann  "]]
    assert len(groups) > 80
    assert [names for names in groups if not frozenset.intersection(*map(rows_of, names))] == []


async def test_a_name_has_the_same_row_in_every_release(receiver):
    async with session(receiver.dsns.admin) as other_release:
        await other_release.sql("BEGIN")
        await other_release.sql("INSERT INTO receiver_state VALUES ('', '', 'lock:717', '', NOW())")
        waiting = store(receiver, lambda transaction, _: transaction.lock("forum"), 1)
        await receiver.until_waiting(1)
        await other_release.sql("COMMIT")
    assert (await waiting).applied


@pytest.mark.medium
async def test_the_rows_are_bounded(receiver):
    async def lock_many(transaction, _):
        await transaction.lock(*(f"topic:{number} \udc80 ';" * 20 for number in range(1200)))

    await store(receiver, lock_many, 1)
    assert 500 < len(await receiver.sql("SELECT name FROM receiver_state")) <= 1024


async def test_a_forgotten_await_fails_the_result(receiver):
    async def forget(transaction, _):
        transaction.lock("counter")

    with pytest.raises(HandlerFailed, match=r"lock\(\) was called without await"):
        await store(receiver, forget, 1)


def plain_with(transaction, _):
    with transaction.lock("counter"):
        pass


def plain_stack(transaction, _):
    with ExitStack() as stack:
        stack.enter_context(transaction.lock("counter"))


async def unawaited_with(transaction, _):
    with transaction.lock("counter"):
        pass


async def unawaited_async_with(transaction, _):
    async with transaction.lock("counter"):
        pass


async def awaited_with(transaction, _):
    with await transaction.lock("counter"):
        pass


async def awaited_async_with(transaction, _):
    async with await transaction.lock("counter"):
        pass


def wrapped_async_with(transaction, event):
    return unawaited_async_with(transaction, event)


@pytest.mark.parametrize(
    "handler",
    [
        plain_with,
        plain_stack,
        unawaited_with,
        unawaited_async_with,
        awaited_with,
        awaited_async_with,
        wrapped_async_with,
    ],
)
async def test_a_lock_as_a_context_manager_gets_advice(receiver, handler):
    with pytest.raises(HandlerFailed, match=r"transaction\.lock\(name\)"):
        await store(receiver, handler, 1)


async def test_another_wrong_context_manager_gets_no_advice_about_locks(receiver):
    def handler(_transaction, _event):
        with None:
            pass

    with pytest.raises(HandlerFailed, match="TypeError") as failed:
        await store(receiver, handler, 1)
    assert "lock(" not in str(failed.value)


async def test_a_name_must_be_a_string(receiver):
    dsn = receiver.dsns.admin.render()
    with pytest.raises(TypeError, match="string, not int"):
        await testing.apply(lambda transaction, _: transaction.lock(7), testing.make_event(), dsn=dsn)


async def test_a_handler_with_a_lock_can_be_tested(receiver, total):
    await testing.apply(count_plain, testing.make_event(), dsn=receiver.dsns.admin.render())
    assert await total() == 1

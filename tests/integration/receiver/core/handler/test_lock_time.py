"""Which time of a batch function counts as holding locks, and so makes its batches smaller."""

import asyncio

import pytest

from receiver import Router
from receiver.core.handler.call import Handler
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.inbox.unchecked import UncheckedStore
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.notes_table import BUDGET_S, apply, event_of, lane  # noqa: F401 - a fixture
from tests.support.wire.events import QUEUE

# ruff: noqa: F811 - the fixture

MULTIROW = "INSERT INTO notes (name) VALUES (:name)"
ONE_BY_ONE = "INSERT INTO notes SET name = :name"
WORK_S = 0.05


async def span_of(lane, function):
    await apply(lane, lambda _tx, _event: None, 3)  # a process's first call begins with SQLAlchemy's own queries
    router = Router()
    router.on("*", batch=True)(function)
    store = UncheckedStore(lane, consumer_name=NAME, queue_id=QUEUE, on_result=Handler(router))
    deadline = asyncio.get_running_loop().time() + BUDGET_S
    calls = HandlerCalls(store.on_result, deadline)
    await store.apply_batch([event_of(1), event_of(2)], deadline, calls)
    (span,) = calls.spans
    return span


@pytest.mark.parametrize(
    ("first", "second", "counted_as"),
    [(MULTIROW, MULTIROW, "unlocked_s"), (MULTIROW, ONE_BY_ONE, "locked_s"), (ONE_BY_ONE, MULTIROW, "locked_s")],
)
async def test_only_leading_multirow_inserts_are_exempt(receiver, lane, first, second, counted_as):
    slow_row = f"DO IF(NEW.name = 'slow', SLEEP({WORK_S}), 0)"
    await receiver.sql(f"CREATE TRIGGER slow_row BEFORE INSERT ON notes FOR EACH ROW {slow_row}")

    async def on_results(tx, _events):
        await tx.execute(first, [{"name": "a"}, {"name": "b"}])
        await tx.execute(second, [{"name": "c"}, {"name": "slow"}])

    assert getattr(await span_of(lane, on_results), counted_as) >= WORK_S


async def test_the_functions_own_time_between_them_counts(lane):
    async def on_results(tx, _events):
        await tx.execute(MULTIROW, [{"name": "a"}, {"name": "b"}])
        await asyncio.sleep(WORK_S)
        await tx.execute(MULTIROW, [{"name": "c"}, {"name": "d"}])

    assert (await span_of(lane, on_results)).locked_s >= WORK_S

"""`execute_later` never waits, so its own limits must stop an async handler that calls it in an endless loop."""

import asyncio
import inspect
import tracemalloc
from contextlib import suppress

import pytest

from orbit.mysql.errors import Kind, NotCommitted
from receiver.core.handler.call import Handler
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.inbox.unchecked import UncheckedStore
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.notes_table import BUDGET_S, apply, event_of
from tests.support.wire.events import QUEUE

LIMIT_S = 0.1
MAX_BYTES = 200_000


def almost_forever():
    """Only ends so that a handler which is never stopped does not hang the tests."""
    now = asyncio.get_running_loop().time
    give_up_at = now() + DEADLINE_S
    while now() < give_up_at:
        yield
    pytest.fail("the handler was not stopped")


async def queues_statements(tx, _):
    for _ in almost_forever():
        tx.execute_later("DO 0")


async def queues_nothing(tx, _):
    for _ in almost_forever():
        tx.execute_later("DO :value", [])


async def ignores_errors(tx, _):
    for _ in almost_forever():
        with suppress(Exception):
            tx.execute_later("COMMIT")


async def store_with_short_limit(lane, handler, monkeypatch):
    """A batch's limit only counts the time of its calls, so a busy machine cannot end it earlier."""
    monkeypatch.setattr("receiver.core.inbox.calls.run.BATCH_LIMIT_S", LIMIT_S)
    await apply(lane, lambda *_: None, 1)  # the first call has to query the server
    store = UncheckedStore(lane, consumer_name=NAME, queue_id=QUEUE, on_result=Handler(handler))
    deadline = asyncio.get_running_loop().time() + BUDGET_S
    await store.apply_batch([event_of(2)], deadline, HandlerCalls(store.on_result, deadline, batched=True))


@pytest.mark.parametrize("handler", [queues_statements, queues_nothing, ignores_errors])
async def test_the_result_fails_at_the_time_limit(lane, handler, monkeypatch):
    monkeypatch.setattr("receiver.core.inbox.calls.run.MIN_HANDLER_TIME_S", 0)
    with pytest.raises(HandlerFailed, match="did not end within") as failed:
        await store_with_short_limit(lane, handler, monkeypatch)
    lines, first = inspect.getsourcelines(handler)
    assert (failed.value.exception, failed.value.line) == ("TimeoutError", f"{__file__}:{first}")
    assert f"{__file__}:{first + len(lines) - 1}" in str(failed.value)


async def test_the_limit_of_a_batch_costs_no_attempt(lane, monkeypatch):
    with pytest.raises(NotCommitted) as refused:
        await store_with_short_limit(lane, queues_statements, monkeypatch)
    assert refused.value.kind is Kind.RETRY


@pytest.mark.parametrize("parameters", [{}, [{}] * 100], ids=["single", "lists"])
async def test_the_memory_limit_holds_for_short_statements(lane, parameters, monkeypatch):
    monkeypatch.setattr("receiver.core.handler.sql.pipeline.MAX_QUEUED_BYTES", MAX_BYTES)
    monkeypatch.setattr("receiver.core.handler.sql.pipeline.JOINED_BYTES", 0)
    used = []

    async def handler(tx, _):
        tx.execute_later("DO 0", parameters)  # so that SQLAlchemy has compiled it
        tracemalloc.start()
        try:
            while tracemalloc.get_traced_memory()[0] < 2 * MAX_BYTES:
                tx.execute_later("DO 0", parameters)
        finally:
            used.append(tracemalloc.get_traced_memory()[0])
            tracemalloc.stop()

    with pytest.raises(HandlerFailed, match="queued more than"):
        await apply(lane, handler)
    assert used[0] > MAX_BYTES / 2

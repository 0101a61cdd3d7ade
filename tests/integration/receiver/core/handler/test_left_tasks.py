"""A handler must not return while an asyncio task that it has started could still write."""

import asyncio
from contextvars import Context

import pytest

from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.notes_table import add, apply, notes


async def apply_with_task(lane, start):
    tasks = []

    async def handler(transaction, _):
        await transaction.execute(add("first"))
        tasks.append(start(asyncio.Event().wait()))

    try:
        await apply(lane, handler)
    finally:
        tasks[0].cancel()


async def test_a_task_that_still_runs_fails_the_result(receiver, lane):
    with pytest.raises(HandlerFailed, match="still running"):
        await apply_with_task(lane, asyncio.create_task)
    assert await notes(receiver) == set()


def cancelled(coroutine):
    (task := asyncio.create_task(coroutine)).cancel()
    return task


def in_own_context(coroutine):
    return Context().run(asyncio.create_task, coroutine)


@pytest.mark.parametrize("start", [cancelled, in_own_context])
async def test_each_way_out_works(receiver, lane, start):
    await apply_with_task(lane, start)
    assert await notes(receiver) == {"first"}

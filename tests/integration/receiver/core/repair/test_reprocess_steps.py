"""The transactions of one run of `reprocess`."""

import asyncio
import json
from contextlib import closing
from itertools import chain

import pytest

from orbit.mysql.errors import NotCommitted
from receiver.core.handler.call import Handler
from receiver.core.records import locks
from receiver.core.repair.reprocess import run as module
from receiver.core.repair.reprocess.index import SubjectIndex
from receiver.core.repair.reprocess.run import ReprocessRun
from receiver.core.restore.fence import Fence
from tests.support.database.admin import session
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.database import KnownWriter


async def reprocess(history, *, progress=lambda _: None, reads=False, **options):
    """Return the ids of the events that each transaction has called the handler for."""
    steps = []

    async def handler(transaction, event):
        if reads:
            await transaction.fetch("SELECT 1")
        steps[-1].append(event.event_id)

    with closing(SubjectIndex()) as index:
        run = ReprocessRun(history.receiver.lane(), index, dict(history.scope), "fix", KnownWriter(handler), **options)
        position = await run.begin()
        await run.read_inbox(position, progress)
        while not position.finished:
            steps.append([])
            position = await run.step()
    return [step for step in steps if step]


@pytest.fixture
async def events(history):
    """The ids of three events. The last two are of one task."""
    stored = [history.forgotten(1), history.forgotten(2), history.forgotten(3, task=2, version=2)]
    await history.store(*stored)
    return [event.event_id for event in stored]


async def test_small_results_share_a_transaction(history, events, monkeypatch):
    monkeypatch.setattr(module, "HOLD_TARGET_S", 3600)
    read = []
    assert await reprocess(history, progress=read.append) == [events]
    assert sum(read) == len(events)


async def test_a_function_that_reads_has_a_transaction_for_each_task(history, events, monkeypatch):
    monkeypatch.setattr(module, "HOLD_TARGET_S", 3600)
    assert await reprocess(history, reads=True) == [events[:1], events[1:]]


async def test_a_run_waits_for_the_turn_of_a_receivers_call(history, events):
    async with session(history.receiver.dsns.admin) as call:
        await call.sql("BEGIN")
        await call.sql(locks.lock_turn(history.scope["consumer_name"], shared=True))
        running = asyncio.create_task(reprocess(history, reads=True))
        await history.receiver.until_waiting(1)
        await call.sql("COMMIT")
    assert list(chain(*await running)) == events


async def test_a_batch_size_does_not_divide_a_task(history, events):
    assert await reprocess(history, batch_size=2) == [events[:1], events[1:]]


@pytest.mark.parametrize("limit", ["_BATCH_CHARACTERS", "HOLD_TARGET_S"])
async def test_a_large_or_slow_result_ends_its_transaction(history, events, monkeypatch, limit):
    monkeypatch.setattr(module, limit, -1)
    assert await reprocess(history) == [events[:1], events[1:]]


async def test_a_restore_that_begins_during_a_run_ends_it(history, events):
    await Fence(history.scope).resume(history.lanes)

    async def handler(_transaction, _event):
        await history.sql("UPDATE 0_receiver_fence SET raised_at = '2020-01-01' WHERE consumer_name <> ''")

    with closing(SubjectIndex()) as index:
        run = ReprocessRun(history.receiver.lane(), index, dict(history.scope), "fix", Handler(handler))
        await run.read_inbox(await run.begin(), lambda _: None)
        with pytest.raises(NotCommitted, match="being restored"):
            await run.step()
    await Fence(history.scope).resume(history.lanes)
    assert list(chain(*await reprocess(history))) == events


async def test_a_finished_run_keeps_nothing_of_a_task(history, events):
    await reprocess(history)
    (row,) = await history.sql("SELECT value FROM receiver_state WHERE name = 'reprocess:fix'")
    assert [json.loads(row["value"])[name] for name in ("after", "processed")] == ["", len(events)]


async def test_a_lasting_error_ends_the_run(history):
    await history.sql("DROP TABLE receiver_state")
    with pytest.raises(NotCommitted):
        await asyncio.wait_for(reprocess(history), DEADLINE_S / 3)

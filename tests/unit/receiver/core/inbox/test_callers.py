"""What the queue does for those who call it, in front of a scripted store."""

import asyncio

import pytest

from orbit.mysql.errors import Kind, NotCommitted, Stage
from orbit.runtime import lease_clock
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.outcome import Applied
from receiver.core.inbox.queue import InboxQueue
from tests.support.processes.waiting import until
from tests.support.receiver.stores.scripted_store import LOCKED, Scripted
from tests.support.wire.events import an_event, an_id

FIRST = Applied(applied=True, duplicate=False)


async def put(queue, *numbers, **given):
    events = [an_event(number, task_id=an_id(number, kind="c")) for number in numbers]
    entries = [Entry(event=event, deadline=lease_clock.now() + 30, **given) for event in events]
    return [decision async for decision, _ in queue.put(entries)]


async def test_an_event_whose_caller_has_left_is_not_stored():
    class Slow(Scripted):
        async def apply_batch(self, *arguments):
            verdicts = await super().apply_batch(*arguments)
            await go.wait()
            return verdicts

    go = asyncio.Event()
    async with InboxQueue(script := Slow(FIRST, FIRST, FIRST), batch_size=1) as queue:
        leaving = asyncio.create_task(put(queue, 1, 2))
        await until(lambda: len(script.groups) == 1)
        leaving.cancel()
        await asyncio.wait([leaving])
        go.set()
        await put(queue, 3)
    assert script.groups == [[an_id(1)], [an_id(3)]]


async def test_in_order_no_event_overtakes_one_that_is_tried_again():
    async with InboxQueue(script := Scripted(LOCKED, FIRST, FIRST), batch_size=1, sequential=True) as queue:
        await put(queue, 1, 2)
    assert script.groups == [[an_id(1)], [an_id(1)], [an_id(2)]]


async def test_a_closed_queue_takes_no_event():
    async with InboxQueue(Scripted(FIRST)) as queue:
        pass
    with pytest.raises(RuntimeError, match="closed"):
        await put(queue, 1)


async def test_an_outage_names_what_an_operator_must_change():
    read_only = NotCommitted(1290, Kind.CONFIGURATION, Stage.WORKING, "the server is read-only")
    async with InboxQueue(Scripted(read_only)) as queue:
        await put(queue, 1, epoch=1)
    assert queue.health.reason == "the server is read-only"

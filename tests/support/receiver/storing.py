"""Run a `Handler` as the commands do, in programs that have neither pytest nor an Orbit."""

import asyncio

from orbit.mysql.pool import LanePool
from orbit.runtime import lease_clock
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.records import state
from receiver.testing import QUEUE_ID

NAME = "storing"
_DEADLINE_S = 120
_LANES = 4


async def store_all(dsn, handler, events):
    """Store a backlog through the inbox's queue. Return each event's outcome or exception."""
    async with (
        LanePool(dsn, _LANES, name=NAME) as lanes,
        InboxQueue(UncheckedStore(lanes, consumer_name=NAME, queue_id=QUEUE_ID, on_result=handler), _LANES) as queue,
    ):
        storing = (queue.apply(event, deadline=lease_clock.now() + _DEADLINE_S) for event in events)
        return await asyncio.gather(*storing, return_exceptions=True)


async def in_sequence(lane, handler, events):
    """Make the calls in one transaction, as `receiver reprocess` does for the events of one subject."""
    calls = HandlerCalls(handler, asyncio.get_running_loop().time() + _DEADLINE_S)

    async def work(transaction):
        calls.declare_sequence()
        for event in events:
            await calls.handle(transaction, [event])

    await calls.transact(lane, work, NAME, state.witness_of({"consumer_name": NAME, "queue_id": QUEUE_ID}, NAME))

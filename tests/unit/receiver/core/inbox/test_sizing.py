"""The sizes of the batches that the queue forms, with a store that only pretends that calls take time."""

import asyncio

import pytest

from orbit.error_numbers import DEADLOCK
from orbit.mysql.errors import Kind, NotCommitted, Stage
from orbit.runtime import lease_clock
from receiver import Router
from receiver.core.inbox.calls.run import Span
from receiver.core.inbox.decision import LARGEST_BATCH
from receiver.core.inbox.outcome import Applied
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.sizing import COMMITS_TO_DOUBLE, HOLD_TARGET_S
from tests.support.receiver.fixtures.database import KnownWriter
from tests.support.wire.events import an_event, an_id

CALL_S = {"quick": HOLD_TARGET_S / 15.5, "slow": 2 * HOLD_TARGET_S, "batch": 2 * HOLD_TARGET_S}


class TimedStore:
    expects_duplicates = False

    def __init__(self):
        router = Router()
        router.on("quick", "slow")(lambda transaction, event: None)
        router.on("batch", batch=True)(lambda transaction, events: None)
        router.ignore("ignored")
        self.on_result = KnownWriter(router)
        self.deadlocks = self.running = self.most_running = 0
        self.batches = []

    async def apply_batch(self, events, deadline, calls):
        self.running += 1
        self.most_running = max(self.most_running, self.running)
        await asyncio.sleep(0)
        self.running -= 1
        if self.deadlocks:
            self.deadlocks -= 1
            raise NotCommitted(DEADLOCK, Kind.RETRY, Stage.WORKING)
        for first, *others in self.on_result.split(events):
            calls.spans.append(Span([first, *others], CALL_S[first.handler], is_shared=first.handler == "batch"))
        self.batches.append([event.handler for event in events])
        return [Applied(applied=True, duplicate=False)] * len(events)


@pytest.fixture
def store():
    return TimedStore()


@pytest.fixture
async def drain(store):
    """Store a backlog with these types of task, and return the size of its largest batch."""

    async def drain(types, **options):
        store.batches, store.most_running = [], 0
        events = [an_event(number, task_id=an_id(number, kind="c"), handler=name) for number, name in enumerate(types)]
        await asyncio.gather(*(queue.apply(event, deadline=lease_clock.now() + 3600, **options) for event in events))
        return max(map(len, store.batches))

    async with InboxQueue(store, 4) as queue:
        yield drain


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "size"), [("quick", 16), ("slow", 1), ("batch", LARGEST_BATCH), ("ignored", LARGEST_BATCH)]
)
async def test_batches_follow_the_time_of_their_calls(drain, name, size):
    await drain([name] * 600)
    assert await drain([name] * 3000) == size


async def test_batches_recover_when_round_trips_get_longer(drain, monkeypatch):
    await drain(["batch"])
    monkeypatch.setitem(CALL_S, "batch", 2 * CALL_S["batch"])
    await drain(["batch"] * 3000)
    assert await drain(["batch"] * 1000) > LARGEST_BATCH / 2


async def test_one_lucky_batch_does_not_shrink_the_next_ones(store, drain, monkeypatch):
    await drain(["batch"])
    await drain(["batch"] * 3000)
    with monkeypatch.context() as lucky:
        lucky.setitem(CALL_S, "batch", CALL_S["batch"] / 10)
        await drain(["batch"] * 2)
    await drain(["batch"] * 20 * LARGEST_BATCH)
    assert len(store.batches) <= 22


async def test_a_quick_call_keeps_no_lock_during_a_slow_one(store, drain):
    await drain(["quick", "slow"])
    await drain((["quick"] * 20 + ["slow"]) * 5)
    assert [batch for batch in store.batches if "slow" in batch] == [["slow"]] * 5


async def test_a_call_that_was_slow_alone_joins_no_batch(drain):
    await drain(["slow"], is_requested=True)
    assert await drain(["quick", "slow"]) == 1


async def test_a_deadlock_halves_the_batches(store, drain):
    await drain(["quick"] * 200)
    store.deadlocks = 1
    await drain(["quick"] * 64)
    assert await drain(["quick"] * 64) == 8


async def test_batches_grow_slowly_after_a_deadlock(store, drain):
    store.deadlocks = 1
    await drain(["batch"] * 2)
    assert await drain(["batch"] * (COMMITS_TO_DOUBLE - 10)) == 1
    assert await drain(["batch"] * 40) == 2


async def test_a_deadlock_does_not_slow_results_without_a_call(store, drain):
    store.deadlocks = 1
    await drain(["quick"] * 2)
    assert await drain(["ignored"] * 1000) == LARGEST_BATCH


@pytest.mark.parametrize("count", [1, 8])
async def test_a_deadlock_that_shrinks_batches_is_logged_with_advice_for_a_batch(store, drain, caplog, count):
    await drain(["quick"] * 40)
    store.deadlocks = 1
    await drain(["quick"] * count)
    assert ("RECEIVER_BATCH_SIZE=1" in caplog.text) == (count > 1)
    assert caplog.text.count("smaller batches after a deadlock") == 1

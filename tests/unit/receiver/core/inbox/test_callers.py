"""What the queue does for those who call it or watch it, in front of a scripted store."""

import asyncio
import pickle

import pytest

from orbit.mysql.errors import Kind, NotCommitted, Stage
from orbit.runtime import lease_clock
from receiver.core.handler.call import Handler
from receiver.core.inbox.attempts import GivingUp, Retrying
from receiver.core.inbox.decision import Conditions, TryAgain, TryResult, decide
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.outcome import Applied, HandlerFailed
from receiver.core.inbox.queue import InboxQueue
from tests.support.processes.waiting import until
from tests.support.receiver.stores.scripted_store import LOCKED, Scripted
from tests.support.wire.events import an_event, an_id

FIRST = Applied(applied=True, duplicate=False)


class Observer:
    def __init__(self):
        self.heard = []

    def arrived(self, event):
        self.heard.append("arrived")

    def called(self, event, took_s):
        self.heard.append(took_s)

    def left(self, event):
        self.heard.append("left")


async def put(queue, *numbers, **given):
    events = [an_event(number, task_id=an_id(number, kind="c")) for number in numbers]
    entries = [Entry(event=event, deadline=lease_clock.now() + 30, **given) for event in events]
    return [decision async for decision, _ in queue.put(entries)]


async def test_an_observer_follows_an_event_through_its_call():
    class Calling(Scripted):
        on_result = Handler(lambda transaction, event: None)

        async def apply_batch(self, events, deadline, calls):
            calls.durations.append((events[0], 0.5))
            return [FIRST]

    async with InboxQueue(Calling(), observer=(observer := Observer())) as queue:
        await put(queue, 1)
    assert observer.heard == ["arrived", 0.5, "left"]


async def test_an_observer_hears_that_a_caller_has_left():
    script = Scripted()
    async with InboxQueue(script, observer=(observer := Observer())) as queue:
        putting = asyncio.create_task(put(queue, 1))
        await until(lambda: script.groups)
        putting.cancel()
        await asyncio.wait([putting])
    assert observer.heard == ["arrived", "left"]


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
    async with InboxQueue(script := Scripted(LOCKED, FIRST, FIRST), batch_size=1, in_order=True) as queue:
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


def test_a_functions_own_decision_can_be_copied():
    retrying, giving_up = pickle.loads(
        pickle.dumps([Retrying(error=KeyError(), delay_s=5), GivingUp(KeyError(), end={})])
    )
    assert (retrying.delay_s, giving_up.end) == (5, {})


@pytest.mark.parametrize(("error", "is_repeated"), [(KeyError(), True), (Retrying(KeyError(), 5), False)])
def test_a_functions_own_retry_is_not_repeated_at_once(error, is_repeated):
    failed = HandlerFailed(an_id(1), type(error).__name__, "tasks.py:1", None, "", error)
    entry = Entry(event=an_event(), deadline=30, epoch=1)
    decision = decide(entry, TryResult(failed, batch_size=2, suspect=1), Conditions(0, False, False, 0.5))
    assert isinstance(decision, TryAgain) is is_repeated

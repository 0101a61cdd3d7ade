"""What a call knows about its result, and what the receiver knows about its calls."""

import asyncio
import threading

import pytest

from orbit.runtime import lease_clock
from receiver.core.context.origin import ORIGIN
from receiver.core.handler.running.unreturned import UNRETURNED_CALLS, UnreturnedCalls
from receiver.core.inbox.attempts import attempt_of
from receiver.core.inbox.entry import Entry
from tests.support.processes.waiting import DEADLINE_S, until
from tests.support.receiver.fixtures.notes_table import BUDGET_S, event_of

pytestmark = pytest.mark.usefixtures("lane")


async def deliver(receiver, handler, numbers, attempt=1):
    deadline = lease_clock.now() + 2 * BUDGET_S
    entries = [Entry(event=event_of(number), deadline=deadline, attempt=attempt) for number in numbers]
    async for _ in receiver.queue(handler, batch_size=1, budget_s=BUDGET_S).put(entries):
        pass


async def test_a_call_knows_its_event_and_its_attempt(receiver):
    seen = []
    await deliver(receiver, lambda _, event: seen.append((ORIGIN.get().event_id, attempt_of(event.event_id))), [1], 3)
    assert seen == [(event_of(1).event_id, 3)]


async def test_three_calls_that_hang_are_noticed(receiver):
    await receiver.create_turn()
    UNRETURNED_CALLS.set(calls := UnreturnedCalls())
    go = threading.Event()

    def hang(transaction, event):
        transaction.lock(event.task_id)
        go.wait(DEADLINE_S)

    delivering = asyncio.create_task(deliver(receiver, hang, [1, 2, 3]))
    await until(lambda: calls.streak)
    go.set()
    await delivering
    assert calls.streak is None

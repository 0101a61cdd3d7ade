"""The queue in front of a scripted store: what it repeats, in which order, and what ends its tries."""

import asyncio
import math

import pytest

from orbit.mysql.errors import Kind, Stage, unconfirmed_behind
from orbit.runtime import lease_clock
from receiver.core.handler.call import Handler
from receiver.core.inbox.calls.rescheduled import NO_TURN, Rescheduled
from receiver.core.inbox.decision import Acknowledge, QueueTimeout
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.outcome import Applied, Discarded, EventConflict, Outcome, Undecided
from receiver.core.inbox.queue import InboxQueue
from tests.support.processes.waiting import until
from tests.support.receiver.stores.scripted_store import DENIED, DOUBT, LOCKED, REFUSED, TOO_LONG, Scripted
from tests.support.suspension import suspend
from tests.support.wire.events import an_event, an_id

FIRST = Applied(applied=True, duplicate=False)
DUPLICATE = Applied(applied=True, duplicate=True)


async def apply(script, *, lease_s=30, **options):
    async with InboxQueue(script, **options) as queue:
        return await queue.apply(an_event(1), deadline=lease_clock.now() + lease_s)


def entry(number, task=None, **given):
    event = an_event(number, task_id=an_id(task or number, kind="c"))
    return Entry(event=event, deadline=lease_clock.now() + 30, **given)


async def decisions(queue, *entries):
    found = {one: decision async for decision, decided in queue.put(entries) for one in decided}
    return [found[one] for one in entries]


@pytest.mark.parametrize("failures", [[], [DOUBT], [LOCKED], [DOUBT, LOCKED], [DOUBT, REFUSED], [REFUSED, REFUSED]])
async def test_an_event_is_tried_again_until_it_is_decided(failures):
    script = Scripted(*failures, DUPLICATE)
    assert await apply(script) == DUPLICATE
    assert len(script.groups) == len(failures) + 1


@pytest.mark.parametrize(
    ("failures", "outcome"),
    [([REFUSED] * 3, Outcome.UNAVAILABLE), ([TOO_LONG], Outcome.INVALID), ([DOUBT, DENIED], Outcome.UNCONFIRMED)],
)
async def test_what_cannot_be_decided_ends_with_its_outcome_and_its_last_failure(failures, outcome):
    with pytest.raises(Undecided) as raised:
        await apply(Scripted(*failures))
    assert (raised.value.outcome, raised.value.failure.errno) == (outcome, failures[-1].errno)


async def test_a_refused_event_is_not_tried_again():
    with pytest.raises(EventConflict):
        await apply(Scripted(EventConflict("e", "1", "2"), FIRST))


@pytest.mark.parametrize(("lease_s", "most_s"), [(30, 5), (3, 3)])
async def test_a_transaction_gets_at_most_five_seconds_and_never_more_than_the_lease_has(lease_s, most_s):
    script = Scripted(FIRST)
    await apply(script, lease_s=lease_s)
    assert script.budgets[0] <= most_s


async def test_an_event_with_a_timeout_loses_none_of_it_behind_slow_ones(monkeypatch):
    script = Scripted(FIRST, FIRST)
    apply_batch = script.apply_batch

    async def slowly(*arguments):
        suspend(monkeypatch, 50)
        return await apply_batch(*arguments)

    script.apply_batch = slowly
    entries = [Entry(event=entry(number).event, deadline=math.inf, timeout_s=60) for number in (1, 2)]
    async with InboxQueue(script, batch_size=1, budget_s=60, sequential=True) as queue:
        assert await decisions(queue, *entries) == [Acknowledge(FIRST)] * 2
    assert min(script.budgets) > 50


async def test_an_event_with_a_timeout_does_not_wait_for_its_turn_for_ever(monkeypatch):
    script = Scripted()

    async def no_turn(*_):
        suspend(monkeypatch, 40)
        raise Rescheduled(None, Kind.RETRY, Stage.WORKING, NO_TURN)

    script.apply_batch = no_turn
    entries = [Entry(event=entry(number).event, deadline=math.inf, timeout_s=60) for number in (1, 2)]
    async with InboxQueue(script, budget_s=60, sequential=True) as queue:
        assert [type(decision.error) for decision in await decisions(queue, *entries)] == [QueueTimeout] * 2


async def test_a_drain_ends_the_wait_between_two_tries():
    draining, script = asyncio.Event(), Scripted(*[LOCKED] * 400)
    applying = asyncio.create_task(apply(script, draining=draining))
    await until(lambda: len(script.groups) > 2)
    draining.set()
    tries = len(script.groups)
    with pytest.raises(Undecided):
        await applying
    assert len(script.groups) <= tries + 1  # one may just have begun


async def test_nothing_is_tried_again_after_the_machine_has_slept_through_the_lease(monkeypatch):
    class Sleeping(Scripted):
        async def apply_batch(self, *arguments):
            suspend(monkeypatch, 60)
            return await super().apply_batch(*arguments)

    with pytest.raises(Undecided):
        await apply(Sleeping(LOCKED, FIRST))


async def test_a_cancellation_during_a_transaction_leaves_the_event_in_doubt():
    script = Scripted()
    applying = asyncio.create_task(apply(script))
    await until(lambda: script.groups)
    applying.cancel()
    with pytest.raises(asyncio.CancelledError) as cancelled:
        await applying
    assert unconfirmed_behind(cancelled.value) is not None


async def test_a_later_event_of_a_task_waits_while_an_earlier_one_is_tried_again():
    script = Scripted(LOCKED, DOUBT, FIRST, FIRST)
    async with InboxQueue(script, 4) as queue:
        await decisions(queue, entry(1, task=7, epoch=1), entry(2, task=7, epoch=1))
    assert script.groups == [[an_id(1)]] * 3 + [[an_id(2)]]


async def test_a_group_that_waits_for_its_own_stalled_commit_begins_an_outage():
    async with InboxQueue(Scripted(DOUBT, LOCKED, LOCKED, DUPLICATE, DUPLICATE)) as queue:
        await decisions(queue, entry(1, epoch=1), entry(2, epoch=1))
        assert queue.health.outages == 1


async def test_events_of_low_priority_leave_half_of_the_transactions_to_new_ones():
    class Stuck(Scripted):
        async def apply_batch(self, events, *rest):
            return [FIRST] if events[0].event_id == an_id(99) else await super().apply_batch(events, *rest)

    script = Stuck()
    async with InboxQueue(script, 4) as queue:
        old = [entry(number, low_priority=True, largest_batch=1) for number in range(1, 9)]
        waiting = asyncio.create_task(decisions(queue, *old))
        await until(lambda: script.groups)
        assert await decisions(queue, entry(99)) == [Acknowledge(FIRST)]
        assert len(script.groups) == 2
        waiting.cancel()


async def test_an_event_without_a_turn_within_its_lease_is_released_without_using_an_attempt(monkeypatch):
    script = Scripted()
    async with InboxQueue(script) as queue:
        stuck = asyncio.create_task(decisions(queue, entry(1)))
        await until(lambda: script.groups)
        waiting = asyncio.create_task(decisions(queue, entry(2)))
        await asyncio.sleep(0)
        suspend(monkeypatch, 25)
        (decision,) = await waiting
        stuck.cancel()
    assert (type(decision.error), decision.uses_attempt, decision.delay_s) == (QueueTimeout, False, 0)


@pytest.mark.parametrize("handler", [False, True], ids=["delivered before", "with a handler"])
async def test_a_discarded_event_never_reaches_the_store(handler):
    async def discarded(event_ids, _budget_s):
        return {an_id(1)} & {*event_ids}

    script = Scripted(FIRST)
    script.on_result = Handler(lambda tx, event: None) if handler else None
    async with InboxQueue(script, find_discarded=discarded) as queue:
        first, second = await decisions(queue, *(entry(number, low_priority=not handler) for number in (1, 2)))
    assert (type(first.error), second, script.groups) == (Discarded, Acknowledge(FIRST), [[an_id(2)]])


async def test_a_group_that_has_waited_for_a_lock_leaves_half_of_the_transactions_to_others():
    script = Scripted(LOCKED)
    async with InboxQueue(script, 4) as queue:
        waiting = asyncio.create_task(decisions(queue, *(entry(number, epoch=1) for number in range(1, 9))))
        await until(lambda: len(script.groups) == 3)
        later = asyncio.create_task(decisions(queue, entry(99, epoch=1)))
        await until(lambda: len(script.groups) == 4)
        waiting.cancel()
        later.cancel()
    assert script.groups[1:] == [[an_id(1)], [an_id(2)], [an_id(99)]]


async def test_events_without_a_lease_begin_no_outage_because_nothing_would_end_it():
    async with InboxQueue(Scripted(DOUBT, DOUBT, DOUBT, DENIED)) as queue:
        await decisions(queue, entry(1))
    assert not queue.health.outage


async def test_one_query_finds_the_discarded_events_of_several_groups():
    queries = []

    async def discarded(event_ids, _budget_s):
        queries.append(event_ids)
        return {an_id(3)} & {*event_ids}

    script = Scripted(FIRST, FIRST, FIRST)
    script.on_result = Handler(lambda tx, event: None)
    async with InboxQueue(script, batch_size=1, find_discarded=discarded) as queue:
        *stored, last = await decisions(queue, entry(1), entry(2), entry(3))
    assert (stored, type(last.error), len(queries)) == ([Acknowledge(FIRST)] * 2, Discarded, 1)


async def test_a_redelivery_shares_no_transaction_with_new_events():
    script = Scripted(FIRST, FIRST)
    async with InboxQueue(script) as queue:
        await decisions(queue, entry(1), entry(2, low_priority=True), entry(3))
    assert script.groups == [[an_id(1), an_id(3)], [an_id(2)]]

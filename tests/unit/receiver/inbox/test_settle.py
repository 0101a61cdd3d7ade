"""The loop round one event: what is tried again, what ends it, and what a doubt does to the answer."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, cast

import pytest

from receiver.inbox.outcome import Applied, EventConflict, Outcome
from receiver.inbox.policy import Again
from receiver.inbox.settle import Undecided, settle
from tests.support.processes.waiting import until
from tests.support.receiver.scripted_store import (
    DENIED,
    DOUBT,
    FULL,
    LOCKED,
    LOST,
    LOWERED,
    REFUSED,
    SILENT,
    TOO_LONG,
    Scripted,
)
from tests.support.suspension import suspend
from tests.support.wire.events import an_event

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.events.event import Event
    from receiver.inbox.store import Store

FIRST = Applied(applied=True, duplicate=False)
DUPLICATE = Applied(applied=True, duplicate=True)


async def run(
    script: Scripted,
    *,
    lease_s: float = 30.0,
    draining: asyncio.Event | None = None,
    away: Callable[[], bool] = lambda: False,
) -> Applied:
    async with asyncio.timeout(10):
        return await settle(
            cast("Store", script),
            an_event(1),
            lease_until=time.monotonic() + lease_s,
            draining=draining or asyncio.Event(),
            away=away,
        )


@pytest.mark.parametrize(
    ("failures", "answer"),
    [
        ([], FIRST),
        ([DOUBT], DUPLICATE),
        ([DOUBT], FIRST),
        ([LOCKED], FIRST),
        ([DOUBT, LOCKED], DUPLICATE),
        ([DOUBT, REFUSED], DUPLICATE),
        ([REFUSED, REFUSED], FIRST),
        ([DOUBT, DOUBT, LOCKED], DUPLICATE),
    ],
)
async def test_an_event_is_tried_again_until_it_is_decided(failures: list[Exception], answer: Applied) -> None:
    script = Scripted(*failures, answer)
    assert await run(script) == answer
    assert len(script.budgets) == len(failures) + 1


@pytest.mark.parametrize(
    ("failures", "outcome", "pause"),
    [
        ([REFUSED, REFUSED, REFUSED], Outcome.UNAVAILABLE, True),
        ([DENIED], Outcome.UNAVAILABLE, True),
        ([LOWERED], Outcome.UNAVAILABLE, True),
        ([TOO_LONG], Outcome.INVALID, False),
        ([DOUBT, REFUSED, REFUSED], Outcome.UNCONFIRMED, True),
        ([DOUBT, DENIED], Outcome.UNCONFIRMED, True),
    ],
)
async def test_what_cannot_be_decided_ends_with_its_word_and_says_whether_to_pause(
    failures: list[Exception], outcome: Outcome, pause: bool
) -> None:
    script = Scripted(*failures)
    with pytest.raises(Undecided) as raised:
        await run(script)
    assert (raised.value.outcome, raised.value.pause) == (outcome, pause)
    assert raised.value.failure is failures[-1]
    assert len(script.budgets) == len(failures)


async def test_every_failure_from_the_first_doubt_on_is_told() -> None:
    told: list[Exception] = []
    await settle(
        cast("Store", Scripted(LOCKED, DOUBT, LOCKED, LOCKED, DUPLICATE)),
        an_event(1),
        lease_until=time.monotonic() + 30,
        draining=asyncio.Event(),
        doubted=lambda _, failure: told.append(failure),
    )
    assert told == [DOUBT, LOCKED, LOCKED]


@pytest.mark.parametrize(
    ("failures", "started"),
    [([REFUSED, SILENT, REFUSED], False), ([REFUSED, LOST, REFUSED], True), ([REFUSED, DOUBT, DENIED], True)],
)
async def test_an_event_has_started_once_the_database_may_have_heard_of_it(
    failures: list[Exception], started: bool
) -> None:
    with pytest.raises(Undecided) as raised:
        await run(Scripted(*failures))
    assert (raised.value.started, raised.value.pause) == (started, True)


async def test_what_has_not_reached_an_unusable_database_is_not_tried_again() -> None:
    with pytest.raises(Undecided) as raised:
        await run(Scripted(FULL, FIRST), away=lambda: True)
    assert (raised.value.started, raised.value.pause) == (False, False)
    assert await run(Scripted(LOCKED, FIRST), away=lambda: True) == FIRST


async def test_an_event_that_waited_for_a_lock_is_tried_again_without_company() -> None:
    script = Scripted(FULL, DOUBT, LOCKED, LOCKED, DOUBT, FIRST)
    assert await run(script) == FIRST
    assert script.alone == [False, False, False, True, True, False]


async def test_a_refused_event_is_not_tried_again() -> None:
    script = Scripted(EventConflict("e", "1", "2"))
    with pytest.raises(EventConflict):
        await run(script)
    assert len(script.budgets) == 1


async def test_each_call_gets_at_most_five_seconds_and_never_more_than_the_lease_has() -> None:
    ample, short = Scripted(FIRST), Scripted(FIRST)
    await run(ample, lease_s=30)
    await run(short, lease_s=3)
    assert ample.budgets == [5.0]
    assert 0 < short.budgets[0] <= 3.0


async def test_a_lease_that_is_nearly_over_ends_the_tries() -> None:
    script = Scripted(DOUBT)
    with pytest.raises(Undecided) as raised:
        await run(script, lease_s=0.5)
    assert (raised.value.outcome, raised.value.pause) == (Outcome.UNCONFIRMED, False)


async def test_a_drain_that_has_begun_lets_the_call_end_and_adds_no_other() -> None:
    draining = asyncio.Event()
    draining.set()
    assert await run(Scripted(FIRST), draining=draining) == FIRST
    with pytest.raises(Undecided) as raised:
        await run(Scripted(LOCKED), draining=draining)
    assert (raised.value.outcome, raised.value.pause) == (Outcome.UNAVAILABLE, False)


async def test_a_drain_cuts_the_wait_between_two_tries(monkeypatch: pytest.MonkeyPatch) -> None:
    draining, waits = asyncio.Event(), []
    monkeypatch.setattr("receiver.inbox.settle.after", lambda *_, **__: waits.append(1) or Again(3_600.0))
    script = Scripted(LOCKED, FIRST)
    task = asyncio.create_task(run(script, draining=draining))
    await until(lambda: waits != [])
    draining.set()
    with pytest.raises(Undecided):
        await task
    assert len(script.budgets) == 1


async def test_nothing_is_tried_again_after_the_machine_has_slept_through_the_lease(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Sleeping(Scripted):
        async def apply(self, event: Event, *, budget_s: float, alone: bool = False) -> Applied:
            suspend(monkeypatch, 60)
            return await super().apply(event, budget_s=budget_s, alone=alone)

    script = Sleeping(LOCKED, FIRST)
    with pytest.raises(Undecided):
        await run(script)
    assert len(script.budgets) == 1


async def test_an_event_whose_handler_only_waited_for_locks_counts_as_not_started():
    store = Scripted(LOCKED)
    store.has_handler = True
    draining = asyncio.Event()
    draining.set()
    with pytest.raises(Undecided) as undecided:
        await settle(store, an_event(1), lease_until=float("inf"), draining=draining)
    assert not undecided.value.started

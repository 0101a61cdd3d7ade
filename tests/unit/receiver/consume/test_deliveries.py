"""The handler of deliveries: what each ending of an event is called, counted, logged and told to the SDK."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

import pytest
from structlog.testing import capture_logs

from orbit.protocol.errors import InvalidValue
from orbit.sdk import Delivery, InvalidDelivery, Unavailable
from orbit.sdk.events.handling import Postponed
from receiver.consume.deliveries import Receiver
from receiver.inbox.outcome import Applied, EventConflict, EventRefused, Outcome, VersionConflict
from receiver.inbox.settle import Undecided
from receiver.observe.outage import Outage
from tests.support.receiver.scripted_store import DENIED, DOUBT, LOST, LOWERED, REFUSED, SILENT, TOO_LONG, Scripted
from tests.support.wire.events import TASK, an_event, an_id

if TYPE_CHECKING:
    from receiver.inbox.store import Store

WHO = {"event_id": an_id(1), "task_id": TASK, "task_version": 5, "delivery_attempt": 3}


def delivery() -> Delivery:
    return Delivery(
        delivery_id=an_id(1, kind="d"),
        event=an_event(1, version=5, result={"hidden": 1}),
        attempt=3,
        attempt_budget=10,
        deadline=time.monotonic() + 30,
    )


def receiver_of(script: Scripted, *, draining: bool = False, outage: Outage | None = None) -> Receiver:
    asked = asyncio.Event()
    if draining:
        asked.set()
    return Receiver(cast("Store", script), draining=asked, outage=outage or Outage())


async def one(receiver, given):
    ends = []
    await receiver([given], lambda *end: ends.append(end))
    ((those, error),) = ends
    assert those == [given]
    if error is not None:
        raise error


async def handle(receiver: Receiver) -> tuple[BaseException | None, list[Any]]:
    """Handle one delivery: what was raised, and the lines that end the event."""
    raised: BaseException | None = None
    with capture_logs() as lines:
        try:
            async with asyncio.timeout(10):
                await one(receiver, delivery())
        except (EventRefused, Undecided, Unavailable) as error:
            raised = error
    others = {"trying event again", "commit unconfirmed", "database unavailable"}
    return raised, [line for line in lines if line["event"] not in others]


@pytest.mark.parametrize(
    ("answers", "word"),
    [
        ([Applied(applied=True, duplicate=False)], "applied"),
        ([Applied(applied=False, duplicate=False)], "stale"),
        ([Applied(applied=True, duplicate=True)], "duplicate"),
        ([DOUBT, Applied(applied=True, duplicate=True)], "duplicate"),
    ],
)
async def test_a_stored_event_returns_and_has_one_line(answers: list[Applied | Exception], word: str) -> None:
    outage = Outage()
    receiver = receiver_of(Scripted(*answers), outage=outage)
    raised, lines = await handle(receiver)
    assert raised is None
    assert lines == [{"event": f"event {word}", "log_level": "info", "outcome": word, **WHO}]
    assert receiver.tally.outcomes == {word: 1}
    assert not outage.lasts


@pytest.mark.parametrize(
    ("answers", "word", "level", "facts"),
    [
        (
            [EventConflict(an_id(1), "1" * 64, "2" * 64)],
            "event_conflict",
            "error",
            {"recorded_sha256": "1" * 64, "given_sha256": "2" * 64},
        ),
        (
            [VersionConflict(an_id(1), TASK, 5)],
            "version_conflict",
            "error",
            {"reason": f"version 5 of task {TASK} came from an event other than {an_id(1)}"},
        ),
        (
            [TOO_LONG],
            "invalid",
            "error",
            {"failure": "NotCommitted", "errno": 1406, "kind": "data", "reason": None, "paused": False},
        ),
    ],
)
async def test_a_refused_event_raises_and_is_said_loudly(
    answers: list[Exception], word: str, level: str, facts: dict[str, Any]
) -> None:
    outage = Outage()
    receiver = receiver_of(Scripted(*answers), outage=outage)
    raised, lines = await handle(receiver)
    assert isinstance(raised, EventRefused | Undecided)
    assert lines == [{"event": f"event {word}", "log_level": level, "outcome": word, **WHO, **facts}]
    assert receiver.tally.outcomes == {word: 1}
    assert [one.outcome for one in receiver.tally.refused.values()] == [word]
    assert not outage.lasts


@pytest.mark.parametrize(
    ("answers", "word", "facts"),
    [
        ([REFUSED] * 3, "unavailable", {"errno": 2003, "kind": "reconnect", "reason": None}),
        ([SILENT] * 3, "unavailable", {"errno": None, "kind": "reconnect", "reason": "no answer in time"}),
        ([DENIED], "unavailable", {"errno": 1142, "kind": "configuration", "reason": None}),
        ([LOWERED], "unavailable", {"errno": 1153, "kind": "configuration", "reason": None}),
        ([DOUBT, DENIED], "unconfirmed", {"errno": 1142, "kind": "configuration", "reason": None}),
    ],
)
async def test_a_database_that_cannot_be_used_pauses_the_consumer(
    answers: list[Exception], word: str, facts: dict[str, Any]
) -> None:
    outage = Outage()
    receiver = receiver_of(Scripted(*answers), outage=outage)
    raised, lines = await handle(receiver)
    assert isinstance(raised, Unavailable)
    assert lines == [
        {
            "event": f"event {word}",
            "log_level": "warning",
            "outcome": word,
            "failure": "NotCommitted",
            **WHO,
            **facts,
            "paused": True,
        }
    ]
    assert outage.lasts


@pytest.mark.parametrize("failure", [REFUSED, LOST, DENIED])
async def test_an_outage_is_said_once_however_many_events_were_in_hand(failure: Exception) -> None:
    receiver = receiver_of(Scripted(*[failure] * 9))
    with capture_logs() as lines:
        for _ in range(3):
            with pytest.raises(Unavailable):
                await one(receiver, delivery())
    assert [line["event"] for line in lines if line["log_level"] != "debug"] == [
        "event unavailable",
        "database unavailable",
    ]
    assert receiver.tally.outcomes == {Outcome.UNAVAILABLE: 3}


@pytest.mark.parametrize(
    ("answer", "attempt", "given_up"),
    [
        (VersionConflict(an_id(1), TASK, 5), 10, 1),
        (VersionConflict(an_id(1), TASK, 5), 9, 0),
        (TOO_LONG, 10, 1),
        (LOST, 10, 1),
        # It never reached the database, so the delivery loses no attempt.
        (REFUSED, 10, 0),
        (Applied(applied=True, duplicate=False), 10, 0),
    ],
)
async def test_an_event_that_the_platform_will_not_send_again_is_counted(
    answer: Applied | Exception, attempt: int, given_up: int
) -> None:
    receiver = receiver_of(Scripted(*[answer] * 3))
    with suppress(EventRefused, Undecided, Unavailable):
        await one(receiver, replace(delivery(), attempt=attempt))
    assert receiver.tally.last_attempts == receiver.tally.attempts_left.counts[0] == given_up


async def test_a_doubt_at_a_drain_stays_unacknowledged_without_a_pause() -> None:
    outage = Outage()
    receiver = receiver_of(Scripted(DOUBT), draining=True, outage=outage)
    raised, lines = await handle(receiver)
    assert isinstance(raised, Undecided)
    assert [(line["outcome"], line["paused"]) for line in lines] == [("unconfirmed", False)]
    assert not outage.lasts


@pytest.mark.parametrize(("answers", "word"), [([], "unavailable"), ([DOUBT], "unconfirmed")])
async def test_a_cancelled_handler_says_what_became_of_its_event(answers: list[Exception], word: str) -> None:
    script = Scripted(*answers)
    receiver = receiver_of(script)
    with capture_logs() as lines:
        task = asyncio.ensure_future(one(receiver, delivery()))
        async with asyncio.timeout(10):
            while len(script.budgets) <= len(answers):
                await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
    assert lines[-1] == {
        "event": f"event {word}", "log_level": "warning", "outcome": word, "reason": "cancelled", **WHO,
    }  # fmt: skip
    assert receiver.tally.outcomes == {word: 1}


async def test_only_a_stored_event_makes_the_next_outage_begin_with_a_short_wait() -> None:
    class Noting(Outage):
        seen = 0

        def stored(self) -> None:
            self.seen += 1

    outage = Noting()
    receiver = receiver_of(
        Scripted(DENIED, Applied(applied=True, duplicate=True), VersionConflict("e", "t", 1)), outage=outage
    )
    seen = []
    for _ in range(3):
        await handle(receiver)
        seen.append(outage.seen)
    assert seen == [0, 1, 1]


async def test_a_store_is_free_again_whatever_became_of_its_event() -> None:
    first = Applied(applied=True, duplicate=False)
    receiver = receiver_of(Scripted(DENIED, first, VersionConflict("e", "t", 1), first))
    for _ in range(4):
        await handle(receiver)
    assert receiver.tally.outcomes == {Outcome.UNAVAILABLE: 1, Outcome.APPLIED: 2, Outcome.VERSION_CONFLICT: 1}


async def test_an_event_that_the_sdk_could_not_accept_is_counted_and_said_loudly() -> None:
    receiver = receiver_of(Scripted())
    with capture_logs() as lines:
        receiver.invalid(
            InvalidDelivery(
                delivery_id="d" * 32,
                event_id=None,
                attempt=2,
                attempt_budget=10,
                error=InvalidValue("event.result", "must not be null"),
            )
        )
    assert lines == [
        {
            "event": "event invalid",
            "log_level": "error",
            "outcome": "invalid",
            "event_id": None,
            "delivery_id": "d" * 32,
            "delivery_attempt": 2,
            "reason": "event.result: must not be null",
        }
    ]
    assert receiver.tally.outcomes == {Outcome.INVALID: 1}


async def test_nothing_pauses_the_consumer_without_an_outage_whose_end_would_resume_it():
    outage = Outage()
    with pytest.raises(Postponed):
        await one(receiver_of(Scripted(SILENT), outage=outage), replace(delivery(), deadline=time.monotonic() + 0.1))
    assert not outage.lasts


async def test_a_defect_in_the_store_is_logged_without_its_text():
    class Defective:
        async def apply_set(self, events, decided, **_):
            decided([0], ValueError("hidden"))

    with capture_logs() as lines, pytest.raises(ValueError, match="hidden"):
        await one(receiver_of(Defective()), delivery())
    assert "ValueError" in lines[0]["reason"]
    assert "hidden" not in str(lines)

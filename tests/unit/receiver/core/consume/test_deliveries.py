"""The handler of deliveries: how each ending of an event is named, counted, logged and told to the SDK."""

import asyncio
import time
from dataclasses import replace

import pytest
from structlog.testing import capture_logs

from orbit.protocol.errors import InvalidValue
from orbit.sdk import Delivery, InvalidDelivery, RetryLater, Unavailable
from receiver.core.consume.deliveries import DeliveryHandler
from receiver.core.inbox.outcome import Applied, EventConflict, HandlerFailed, Outcome, VersionConflict
from receiver.core.inbox.queue import InboxQueue
from receiver.core.observe.tally import Tally
from tests.support.processes.waiting import until
from tests.support.receiver.stores.scripted_store import (
    DENIED,
    DOUBT,
    LOCKED,
    LOST,
    REFUSED,
    SILENT,
    TOO_LONG,
    Scripted,
)
from tests.support.wire.events import TASK, an_event, an_id

WHO = {"event_id": an_id(1), "task_id": TASK, "task_version": 5, "delivery_attempt": 3}
FIRST = Applied(applied=True, duplicate=False)


class Rig:
    def __init__(self, *answers, draining=False):
        self.script, self.tally, self.kept, drain = Scripted(*answers), Tally(), [], asyncio.Event()
        if draining:
            drain.set()
        self.queue = InboxQueue(self.script, draining=drain)
        self.handler = DeliveryHandler(
            self.queue,
            self.tally,
            lambda *kept: self.kept.append(kept[2]),
            name="n",
            subscription_id="s",
        )

    async def handle(self, event=None, **changes):
        """Handle one delivery. Return its ending, and the lines about its outcome."""
        given = Delivery(
            delivery_id=an_id(1, kind="d"),
            event=event or an_event(1, version=5, result={"hidden": 1}),
            attempt=3,
            attempt_budget=10,
            deadline=time.monotonic() + 30,
        )
        given, ends = replace(given, **changes), []
        with capture_logs() as self.lines:
            await self.handler([given], lambda *end: ends.append(end))
        ((those, ending),) = ends
        assert those == [given]
        return ending, [line for line in self.lines if line["event"].startswith("event ")]


@pytest.mark.parametrize(
    ("answers", "word"),
    [([FIRST], "applied"), ([Applied(False, False)], "stale"), ([DOUBT, Applied(True, True)], "duplicate")],
)
async def test_a_stored_event_is_acknowledged_and_has_one_line(answers, word):
    rig = Rig(*answers)
    assert await rig.handle() == (None, [{"event": f"event {word}", "log_level": "info", "outcome": word, **WHO}])
    assert (rig.tally.outcomes, rig.queue.health.in_doubt) == ({word: 1}, {})


@pytest.mark.parametrize(
    ("answer", "word", "facts"),
    [
        (EventConflict(an_id(1), "1", "2"), "event_conflict", {"recorded_sha256": "1", "given_sha256": "2"}),
        (
            VersionConflict(an_id(1), TASK, 5),
            "version_conflict",
            {"reason": f"version 5 of task {TASK} came from an event other than {an_id(1)}"},
        ),
        (
            TOO_LONG,
            "invalid",
            {"failure": "NotCommitted", "errno": 1406, "kind": "data", "reason": str(TOO_LONG), "paused": False},
        ),
    ],
)
async def test_a_refused_event_is_said_loudly_kept_and_delayed(answer, word, facts):
    rig = Rig(answer)
    ending, lines = await rig.handle()
    assert (ending.delay_s, ending.started, ending.cause) == (16, True, word)
    assert lines == [{"event": f"event {word}", "log_level": "error", "outcome": word, **WHO, **facts}]
    assert (rig.tally.outcomes, rig.kept, rig.queue.health.outage) == ({word: 1}, [word], False)


async def test_a_failure_of_the_handler_names_key_and_type_and_tells_orbit_only_where_it_failed():
    rig = Rig(HandlerFailed(an_id(1), "KeyError", "shop.py:7", None, "it did not end within 4.7 s"))
    ending, (line,) = await rig.handle(an_event(1, key="order-4711", handler="shop.charge"))
    assert (line["key"], line["handler"]) == ("order-4711", "shop.charge")
    assert ending.cause == "handler_failed: KeyError at shop.py:7"


@pytest.mark.parametrize("good", [0, 1])
async def test_the_handler_only_fails_for_every_event_if_none_that_came_with_them_was_stored(good):
    failure = HandlerFailed(an_id(1), "KeyError", "shop.py:7", None, "it has raised")
    rig = Rig(failure, *[FIRST] * good, *[failure] * 3)
    events = [an_event(n, task_id=an_id(n, kind="a")) for n in range(1, 4 + good)]
    deadline = time.monotonic() + 30
    given = [
        Delivery(delivery_id=one.event_id, event=one, attempt=1, attempt_budget=10, deadline=deadline) for one in events
    ]
    await rig.handler(given, lambda *_: None)
    assert rig.tally.outcomes[Outcome.HANDLER_FAILED] == 3
    assert (rig.tally.handler_failure is None) == bool(good)


async def test_a_locked_row_is_no_failure():
    rig = Rig(LOCKED)
    ending, (line,) = await rig.handle()
    assert (ending.delay_s, ending.started, ending.cause) == (1, False, None)
    assert (line["event"], line["errno"], rig.tally.outcomes, rig.kept) == ("event postponed", 1205, {}, [])


@pytest.mark.parametrize(
    ("answers", "word", "started"),
    [([REFUSED] * 3, "unavailable", False), ([DENIED], "unavailable", True), ([DOUBT, DENIED], "unconfirmed", True)],
)
async def test_a_database_that_cannot_be_used_pauses_the_consumer(answers, word, started):
    rig, last = Rig(*answers), answers[-1]
    ending, lines = await rig.handle()
    assert (type(ending), ending.started, rig.queue.health.outage) == (Unavailable, started, True)
    facts = {"failure": "NotCommitted", "errno": last.errno, "kind": last.kind, "reason": str(last), "paused": True}
    assert lines == [{"event": f"event {word}", "log_level": "warning", "outcome": word, **WHO, **facts}]


@pytest.mark.parametrize("failure", [REFUSED, LOST, DENIED])
async def test_an_outage_is_said_once_however_many_events_were_in_hand(failure):
    rig, said = Rig(*[failure] * 9), []
    for _ in range(3):
        await rig.handle()
        said += [line["event"] for line in rig.lines if line["log_level"] != "debug"]
    assert sorted(said) == ["database unavailable", "event unavailable"]
    assert rig.tally.outcomes == {Outcome.UNAVAILABLE: 3}


@pytest.mark.parametrize(
    ("answer", "attempt", "given_up"),
    [(TOO_LONG, 10, 1), (TOO_LONG, 9, 0), (LOST, 10, 1), (REFUSED, 10, 0), (LOCKED, 10, 0), (FIRST, 10, 0)],
)
async def test_an_event_that_the_platform_will_not_send_again_is_counted(answer, attempt, given_up):
    rig = Rig(*[answer] * 3)
    await rig.handle(attempt=attempt)
    assert rig.tally.last_attempts == rig.tally.attempts_left.counts[0] == given_up


async def test_a_doubt_at_a_drain_stays_unacknowledged_without_a_pause():
    rig = Rig(DOUBT, draining=True)
    ending, (line,) = await rig.handle()
    assert type(ending) is type(DOUBT)
    assert (line["outcome"], line["paused"], rig.queue.health.outage) == ("unconfirmed", False, False)


async def test_nothing_pauses_the_consumer_without_an_outage_whose_end_would_resume_it():
    rig = Rig(SILENT)
    ending, _ = await rig.handle(deadline=time.monotonic() + 0.1)
    assert (type(ending), ending.started, rig.queue.health.outage) == (RetryLater, False, False)


async def test_a_cancelled_handler_says_what_became_of_each_event():
    rig = Rig()
    given = [
        Delivery(delivery_id=an_id(n), event=an_event(n), attempt=1, attempt_budget=1, deadline=time.monotonic() + 30)
        for n in (1, 2)  # of one task, so the second waits
    ]
    async with rig.queue:
        with capture_logs() as lines:
            task = asyncio.ensure_future(rig.handler(given, print))
            await until(lambda: rig.script.groups)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
    assert [(one["outcome"], one["reason"]) for one in lines] == [
        ("unconfirmed", "cancelled"),
        ("unavailable", "cancelled"),
    ]


async def test_an_event_that_the_sdk_could_not_accept_is_said_loudly_kept_and_delayed():
    rig, error = Rig(), InvalidValue("event.result", "must not be null")
    with capture_logs() as lines, pytest.raises(RetryLater) as later:
        rig.handler.invalid(InvalidDelivery(delivery_id="d", event_id=None, attempt=2, attempt_budget=10, error=error))
    ids = {"event_id": None, "delivery_id": "d", "delivery_attempt": 2}
    assert lines == [
        {"event": "event invalid", "log_level": "error", "outcome": "invalid", **ids, "reason": str(error)}
    ]
    assert (later.value.delay_s, rig.tally.outcomes, rig.kept) == (4, {"invalid": 1}, ["invalid"])


async def test_a_defect_in_the_store_is_logged_without_its_text():
    ending, (line,) = await Rig(ValueError("hidden")).handle()
    assert "ValueError" in line["reason"]
    assert "hidden" not in f"{line} {ending.cause}"

"""What an operator reads about a delivery in the log and in its trace, and what Orbit is told."""

import asyncio
import copy

import pytest
from structlog.testing import capture_logs

from orbit.mysql.errors import Kind, Stage
from orbit.protocol.celery_names import DJANGO_TASK_HANDLER, TASK_LABEL
from orbit.sdk import Delivery, InvalidDelivery, RetryLater
from receiver.core.consume.reporting import FailureReporter
from receiver.core.handler.call import Handler
from receiver.core.inbox.decision import Release, TypeHangs
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.health import Health
from receiver.core.inbox.outcome import Discarded, EventConflict, HandlerFailed, NoRoute, Outcome
from receiver.core.observe.tally import Tally
from tests.support.processes.waiting import until
from tests.support.receiver.stores.scripted_store import DENIED, DOUBT, LOCKED, LOST, TOO_LONG
from tests.support.wire.events import an_event, an_id
from tests.unit.receiver.core.consume.test_deliveries import FIRST, Rig


class Failing(Rig):
    """Each delivery fails with the next of these exceptions of a handler."""

    def __init__(self, *errors):
        super().__init__()
        errors = list(errors)

        async def apply_batch(*_):
            error = errors.pop(0)
            raise HandlerFailed(an_id(1), type(error).__name__, "shop.py:7", None, "", error)

        self.script.apply_batch = apply_batch


async def test_a_task_that_needs_review_is_a_warning():
    rig = Rig(FIRST)
    await rig.handle(an_event(event_type="task.needs_review"))
    (line,) = [line for line in rig.lines if line["log_level"] == "warning"]
    assert (line["event"], line["error_code"]) == ("task needs review", "SOME_CODE")


async def test_a_line_has_the_name_and_the_key_of_the_applications_task():
    event = an_event(handler=DJANGO_TASK_HANDLER, labels={TASK_LABEL: "shop.charge"}, key="order-1")
    _, (line,) = await Rig(FIRST).handle(event)
    assert (line["task_name"], line["key"]) == ("shop.charge", "order-1")


async def test_a_discarded_event_is_no_failure():
    rig = Rig(Discarded())
    ending, _ = await rig.handle()
    assert [line["event"] for line in rig.lines] == ["discarded event not stored"]
    assert (ending.discarded, rig.tally.outcomes, rig.kept) == (True, {}, [])


async def test_a_locked_row_is_named_as_the_reason():
    _, (line,) = await Rig(LOCKED).handle()
    assert "another transaction locks" in line["reason"]


async def test_an_unknown_type_of_task_is_only_a_warning():
    _, (line,) = await Failing(NoRoute()).handle()
    assert (line["log_level"], "traceback" in line) == ("warning", False)
    assert "newer release" in line["todo"]


async def test_a_failure_has_the_id_that_its_advice_needs():
    _, (line,) = await Failing(KeyError()).handle()
    assert "DELIVERY_ID" in line["todo"]
    assert line["delivery_id"] == an_id(1, kind="d")


@pytest.mark.parametrize(("remembered", "again"), [(2, False), (1, True)])
async def test_the_stack_is_logged_once_while_its_cause_is_remembered(monkeypatch, remembered, again):
    monkeypatch.setattr("receiver.core.consume.reporting.MAX_CAUSES", remembered)
    rig = Failing(KeyError(), KeyError(), ValueError(), KeyError())
    lines = [(await rig.handle())[1][0] for _ in range(4)]
    assert ["traceback" in line for line in lines] == [True, False, True, again]


async def test_the_message_is_logged_on_request(monkeypatch):
    monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", "1")
    _, (line,) = await Failing(ValueError("no rate")).handle()
    assert line["error_message"] == "no rate"


async def test_an_unreadable_event_in_its_last_attempt_is_counted():
    rig = Rig()
    delivery = InvalidDelivery(delivery_id="d", event_id=None, attempt=10, attempt_budget=10, error=ValueError())
    with pytest.raises(RetryLater):
        rig.handler.invalid(delivery)
    assert rig.tally.last_attempts == 1


@pytest.mark.parametrize(
    ("answer", "error", "facts"),
    [
        (FIRST, None, {"receiver.outcome": "applied"}),
        (TOO_LONG, "Undecided", {"db.response.status_code": "1406"}),
        (Discarded(), "Discarded", {}),
    ],
)
async def test_the_spans_of_a_delivery_end_with_its_outcome(spans, answer, error, facts):
    await Rig(answer).handle()
    storage, delivery = (span["attributes"] for span in spans.ended())
    assert (storage.get("error.type"), delivery.get("error.type")) == (error, error)
    assert facts.items() <= storage.items()


async def test_the_spans_of_a_cancelled_delivery_end(spans):
    rig = Rig()
    async with rig.queue:
        handling = asyncio.create_task(rig.handle())
        await until(lambda: rig.script.groups)
        handling.cancel()
        await asyncio.wait([handling])
    assert [span["attributes"]["error.type"] for span in spans.ended()] == ["CancelledError"] * 2


def test_an_event_that_steps_aside_because_its_type_hangs_is_logged_as_a_warning():
    hangs = Release(Outcome.UNAVAILABLE, TypeHangs(None, Kind.RETRY, Stage.OPENING), uses_attempt=False, delay_s=1)
    delivery = Delivery(delivery_id="d", event=an_event(), attempt=1, attempt_budget=10, deadline=0)
    with capture_logs() as lines:
        reporter = FailureReporter(Health(), Tally(), print)
        reporter.report_failures([delivery], [Entry(event=delivery.event, deadline=0)], hangs, none_applied=True)
    assert [(line["event"], line["log_level"]) for line in lines] == [("event postponed", "warning")]


async def test_each_further_try_and_the_outage_are_logged():
    rig = Rig(DOUBT, DOUBT, DOUBT, DENIED)
    await rig.handle()
    names = [line["event"] for line in rig.lines if line["log_level"] == "warning"]
    assert {"commit unconfirmed", "trying event again", "database does not confirm commits"} <= set(names)


async def test_a_refusal_ends_the_doubt_about_an_event():
    rig = Rig(DOUBT, EventConflict(an_id(1), "1", "2"))
    await rig.handle()
    assert rig.queue.health.in_doubt == {}


@pytest.mark.parametrize("draining", [False, True])
async def test_a_watchdog_is_only_suspected_after_several_lost_connections(draining):
    async def cut_off(events, _deadline, calls):
        calls.durations.append((events[0], 1.0))
        raise copy.copy(LOST)

    rig = Rig(draining=draining)
    rig.script.apply_batch, rig.script.on_result = cut_off, Handler(lambda _transaction, _event: None)
    _, (line,) = await rig.handle()
    assert (line["errno"], "watchdog" in line.get("todo", "")) == (LOST.errno, not draining)

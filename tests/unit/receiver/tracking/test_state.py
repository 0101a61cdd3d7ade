"""The one state of a task, for each way in which Orbit, the quarantine and the inbox can disagree."""

from datetime import UTC, datetime

import msgspec
import pytest

from orbit.protocol.http.search import FoundTask
from receiver.cli.reading import tasks as command
from receiver.core.inbox.outcome import Outcome
from receiver.core.observe.find import EventSummary
from receiver.core.quarantine.refusal import GIVEN_UP_SUFFIX
from receiver.core.quarantine.rows import QuarantineEntry
from receiver.core.records.quarantine import QuarantineState as Keeping
from receiver.tracking.state import DisplayState, TaskFacts, decide_status

NOW, EARLIER, LATER = datetime(2026, 1, 2, tzinfo=UTC), "2026-01-01T00:00:00Z", "2026-01-03T00:00:00Z"
ID = "1" * 32
CAUSE = "KeyError at shop.py:7"


def run(state, delivery=None, available_at=EARLIER, **more):
    task = {"task_id": ID, "queue_id": ID, "state": state, "recovery_safety": "IDEMPOTENT", "version": "3"}
    task |= dict.fromkeys(("handler", "handler_version", "payload_version"), "x") | {"max_attempts": 1}
    task |= dict.fromkeys(("created_at", "updated_at", "deadline_at"), EARLIER) | {"attempt_count": 1} | more
    found = {"task": task, "position": "", "available_at": available_at}
    return msgspec.convert(found | ({"delivery": {"delivery_id": ID, **delivery}} if delivery else {}), FoundTask)


def body(state, **delivery):
    return run("SUCCEEDED", {"state": state, **delivery}, uncommitted="PENDING")


def refusal(state=Keeping.OPEN, detail=CAUSE, **retry):
    at = NOW.replace(tzinfo=None)
    return QuarantineEntry(
        ID, Outcome.HANDLER_FAILED, state, 1, at, ID, ID, detail, at, "", None, None, "key", "x", **retry
    )


FAILING = {"cause": f"handler_failed: {CAUSE}"}
CASES = {
    "due": ({"run": run("WAITING")}, "waiting", "cancel"),
    "delayed": ({"run": run("WAITING", available_at=LATER)}, "scheduled", "cancel"),
    "assigned": ({"run": run("LEASED")}, "running", "cancel"),
    "asked to stop": ({"run": run("RUNNING", cancel_requested_at=EARLIER)}, "running", ""),
    "Celery's retry": ({"run": run("CANCELLED", error_code="CELERY_RETRY")}, "waiting", ""),
    "a retry that is reported as a success": ({"run": run("SUCCEEDED", cause="CELERY_RETRY")}, "waiting", ""),
    "retried by a person": ({"run": run("FAILED", retried=True)}, "waiting", ""),
    "revoked": ({"run": run("CANCELLED", error_code="REVOKED")}, "cancelled", ""),
    "cancelled": ({"run": run("CANCELLED")}, "cancelled", "retry"),
    "an ordinary result on its way": ({"run": run("SUCCEEDED", {"state": "PENDING"})}, "succeeded", ""),
    "a body on its way": ({"run": body("PENDING")}, "waiting", ""),
    "a body in its transaction": ({"run": body("LEASED")}, "running", ""),
    "a body that has committed": ({"run": body("LEASED", **FAILING), "is_stored": True}, "succeeded", ""),
    "a body's countdown": ({"run": body("LEASED", cause="retry", lease_until=LATER)}, "scheduled", ""),
    "a body beyond the quarantine's room": ({"run": body("LEASED", **FAILING)}, "failed!", "retry cancel"),
    "a body without attempts": ({"run": body("EXPIRED", cause="retry")}, "failed!", "retry cancel"),
    "refused by a replay": (
        {"run": run("SUCCEEDED", {"state": "ACKED"}), "refusal": refusal()},
        "failed!",
        "retry cancel",
    ),
    "failed for good, and removed from Orbit": (
        {"refusal": refusal(Keeping.DISCARDED, CAUSE + GIVEN_UP_SUFFIX)},
        "failed",
        "retry",
    ),
    "given up": ({"run": body("DISCARDED"), "refusal": refusal(Keeping.DISCARDED)}, "cancelled", "retry"),
    "given up, and wanted again": ({"refusal": refusal(Keeping.DISCARDED, is_retry_requested=True)}, "waiting", ""),
    "a review whose result was given up": (
        {"run": run("NEEDS_REVIEW", {"state": "DISCARDED"}), "refusal": refusal(Keeping.DISCARDED)},
        "needs_review!",
        "retry resolve",
    ),
    "missed": ({"run": run("SUCCEEDED", {"state": "DISCARDED", "missed": True})}, "succeeded", ""),
    "a body that was missed": ({"run": body("DISCARDED", missed=True)}, "waiting", ""),
    "only in the inbox": ({"stored": EventSummary(state="FAILED", occurred_at=EARLIER)}, "failed", ""),
}


@pytest.mark.parametrize(("facts", "state", "actions"), CASES.values(), ids=CASES)
def test_the_state(facts, state, actions):
    """An exclamation mark says that the task does not end without a person."""
    status = decide_status(TaskFacts(now=NOW, **facts))
    assert (status.state + "!" * status.is_urgent, " ".join(status.actions)) == (state, actions)


def test_a_failure_has_the_same_cause_wherever_it_is_known():
    places = [{"run": run("FAILED", cause=CAUSE)}, {"run": body("LEASED", **FAILING)}, {"refusal": refusal()}]
    assert {decide_status(TaskFacts(now=NOW, **one)).cause for one in places} == {CAUSE}


def test_the_command_offers_every_state():
    (option,) = (one for one in command.params if "--state" in one.opts)
    assert list(option.type.choices) == list(DisplayState)

"""The runner's tables; expected values independent of the code under test."""

from __future__ import annotations

import pytest

from orbit.protocol.errors import ErrorCode
from orbit.protocol.limits import Limits
from orbit.protocol.worker.attempt import Outcome
from orbit.sdk.errors import (
    DuplicateMessage,
    InvalidRequest,
    OrbitError,
    WorkerBackpressure,
    WorkerBusy,
    WorkerClosed,
    WorkerDisconnected,
    WorkerError,
    WorkerProtocolError,
    WorkerTimeout,
)
from orbit.sdk.runner.handlers import StopReason
from orbit.sdk.runner.health import HealthTracker
from orbit.sdk.runner.rules import (
    GRACE_S,
    NEXT_STAGES,
    NextStep,
    RequestType,
    Stage,
    after,
    after_report,
    renew_at,
    room,
)

REFUSALS = {
    # code: resume, start, renew, finish
    "INVALID_ARGUMENT": ("give up", "give up", "give up", "replace"),
    "UNAUTHENTICATED": ("give up", "give up", "give up", "give up"),
    "PERMISSION_DENIED": ("give up", "give up", "give up", "give up"),
    "NOT_FOUND": ("give up", "give up", "give up", "give up"),
    "METHOD_NOT_ALLOWED": ("give up", "give up", "give up", "give up"),
    "IDEMPOTENCY_CONFLICT": ("give up", "give up", "give up", "give up"),
    "TASK_REMOVED": ("give up", "give up", "give up", "give up"),
    "STATE_CONFLICT": ("give up", "give up", "give up", "give up"),
    "STALE_EPOCH": ("give up", "give up", "give up", "give up"),
    "INVALID_PROOF": ("give up", "give up", "give up", "give up"),
    "SESSION_FENCED": ("reconnect", "reconnect", "reconnect", "reconnect"),
    "REQUEST_TIMEOUT": ("give up", "give up", "give up", "give up"),
    "URI_TOO_LONG": ("give up", "give up", "give up", "give up"),
    "HEADERS_TOO_LARGE": ("give up", "give up", "give up", "give up"),
    "PAYLOAD_TOO_LARGE": ("give up", "give up", "give up", "replace"),
    "UNSUPPORTED_MEDIA_TYPE": ("give up", "give up", "give up", "give up"),
    "UNSUPPORTED_PROTOCOL": ("give up", "give up", "give up", "give up"),
    "RESOURCE_EXHAUSTED": ("give up", "give up", "give up", "give up"),
    "RATE_LIMITED": ("again", "again", "again", "again"),
    "UNAVAILABLE": ("unsure", "unsure", "unsure", "unsure"),
    "INTERNAL": ("unsure", "unsure", "unsure", "unsure"),
    "OF_A_NEWER_PLATFORM": ("give up", "give up", "give up", "give up"),
}


def test_every_code_is_in_the_table() -> None:
    assert {code.value for code in ErrorCode} | {"OF_A_NEWER_PLATFORM"} == set(REFUSALS)


@pytest.mark.parametrize("code", sorted(REFUSALS))
def test_what_follows_a_refusal(code: str) -> None:
    found = tuple(
        after(asked, WorkerError(code)).value
        for asked in (RequestType.RESUME, RequestType.START, RequestType.RENEW, RequestType.FINISH)
    )
    assert found == REFUSALS[code]


def test_what_the_platform_cannot_do_is_not_asked_for_ever() -> None:
    internal = WorkerError("INTERNAL")
    assert {after(asked, internal, 29) for asked in RequestType} == {NextStep.UNSURE}
    assert after(RequestType.RESUME, internal, 30) is NextStep.GIVE_UP
    assert after(RequestType.START, internal, 30) is NextStep.GIVE_UP
    assert after(RequestType.FINISH, internal, 30) is NextStep.REPLACE
    # The end of its lease ends a renewal.
    assert after(RequestType.RENEW, internal, 30) is NextStep.UNSURE


@pytest.mark.parametrize(
    ("error", "start", "finish"),
    [
        (WorkerDisconnected("x"), "reconnect", "reconnect"),
        (WorkerTimeout("x"), "reconnect", "reconnect"),
        (WorkerProtocolError("x"), "reconnect", "reconnect"),
        (WorkerBackpressure("x"), "reconnect", "reconnect"),
        (WorkerClosed("x"), "reconnect", "reconnect"),
        (WorkerBusy("x"), "again", "again"),
        (DuplicateMessage("x"), "again", "again"),
        (InvalidRequest("x"), "give up", "replace"),
    ],
)
def test_what_follows_an_operation_without_an_answer(error: OrbitError, start: str, finish: str) -> None:
    assert (after(RequestType.START, error).value, after(RequestType.FINISH, error).value) == (start, finish)


def test_only_a_cancelled_that_nobody_asked_for_is_said_otherwise() -> None:
    assert after_report(Outcome.CANCELLED, "STATE_CONFLICT") is NextStep.REPLACE
    assert after_report(Outcome.CANCELLED, "STALE_EPOCH") is NextStep.GIVE_UP
    for outcome in (Outcome.SUCCEEDED, Outcome.FAILED, Outcome.UNKNOWN):
        assert after_report(outcome, "STATE_CONFLICT") is NextStep.GIVE_UP


@pytest.mark.parametrize(
    ("concurrency", "lingering", "reporting", "expected"),
    [(4, 0, 0, 4), (4, 1, 0, 3), (4, 4, 0, 0), (4, 5, 0, 0), (4, 0, 4, 4), (4, 0, 5, 0), (1_000, 0, 0, 1_000)],
)
def test_the_capacity_to_announce(concurrency: int, lingering: int, reporting: int, expected: int) -> None:
    assert room(concurrency, lingering, reporting) == expected


def test_a_lease_is_renewed_after_a_third_of_what_is_left() -> None:
    assert renew_at(100.0, 130.0) == pytest.approx(110.0)
    assert renew_at(100.0, 112.0) == pytest.approx(104.0)
    assert renew_at(100.0, 99.0) == 100.0


@pytest.mark.parametrize("lease_s", [75.0, 3_600.0])
def test_a_long_lease_is_renewed_as_often_as_the_usual_one(lease_s: float) -> None:
    assert renew_at(100.0, 100.0 + lease_s) == 110.0


def test_a_report_without_the_handlers_word_still_counts() -> None:
    assert GRACE_S[StopReason.DEADLINE] < Limits().local_margin_s
    assert set(GRACE_S) == set(StopReason) - {StopReason.CANCEL_REQUESTED}


def test_stages_lead_to_the_end_and_never_back_to_the_handler() -> None:
    assert set(NEXT_STAGES) == set(Stage)
    reached = {Stage.RESERVED}
    for _ in Stage:
        reached |= {following for stage in reached for following in NEXT_STAGES[stage]}
    assert reached == set(Stage)
    assert Stage.RUNNING not in NEXT_STAGES[Stage.REPORTING] | NEXT_STAGES[Stage.OVER]
    assert [stage for stage in Stage if Stage.RUNNING in NEXT_STAGES[stage]] == [Stage.STARTING]


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def health_tracker(clock: Clock) -> HealthTracker:
    health_tracker = HealthTracker(Limits(handshake_s=8.0, heartbeat_s=15.0), clock)
    health_tracker.begun()
    return health_tracker


def test_a_runner_that_was_not_started_or_has_ended_is_not_healthy(clock: Clock) -> None:
    health_tracker = HealthTracker(Limits(), clock)
    assert health_tracker.judge().reasons == ("it has not been started",)
    health_tracker.begun()
    assert health_tracker.judge().healthy
    health_tracker.ended("it has ended")
    assert health_tracker.judge().reasons == ("it has ended",)


def test_a_welcome_must_come_in_time(health_tracker: HealthTracker, clock: Clock) -> None:
    clock.now += 8.0
    assert health_tracker.judge().healthy
    clock.now += 1.0
    assert health_tracker.judge().reasons == ("no welcome for 9 s",)
    health_tracker.welcomed()
    assert health_tracker.judge().healthy


def test_heartbeats_must_be_answered(health_tracker: HealthTracker, clock: Clock) -> None:
    health_tracker.welcomed()
    clock.now += 30.0
    assert health_tracker.judge().healthy
    clock.now += 1.0
    assert health_tracker.judge().reasons == ("no answer to a heartbeat for 31 s",)
    health_tracker.acknowledged()
    assert health_tracker.judge().healthy


def test_a_short_loss_of_the_connection_is_no_illness(health_tracker: HealthTracker, clock: Clock) -> None:
    health_tracker.welcomed()
    clock.now += 20.0
    health_tracker.lost()
    assert health_tracker.judge().healthy
    clock.now += 9.0
    assert health_tracker.judge().reasons == ("no welcome for 9 s",)


def test_a_deaf_session_is_not_healthy_until_another_one_listens(health_tracker: HealthTracker) -> None:
    health_tracker.welcomed()
    health_tracker.acknowledged()
    health_tracker.deafened("assignments")
    assert health_tracker.judge().reasons == ("the session's task for assignments has ended unexpectedly",)
    health_tracker.lost()
    health_tracker.welcomed()
    assert not health_tracker.judge().healthy
    health_tracker.acknowledged()
    assert health_tracker.judge().healthy

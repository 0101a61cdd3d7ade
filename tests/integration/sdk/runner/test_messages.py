"""Answers that are lost, refused or late: the same message until it is settled, and at most one call of the handler."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import pytest

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.limits import Limits
from orbit.protocol.worker.attempt import Outcome
from orbit.sdk import TaskContext, WorkerCancelled, WorkerError, WorkerProtocolError, WorkerRunner
from orbit.sdk.runner.link import VIOLATIONS_MAX
from orbit.sdk.runner.rules import DEFECTS_MAX
from orbit.sdk.testing import Cut, Drop, FakePlatform, Ignore, Misdeed, Refuse, Say
from tests.support.sdk.consuming import at_once
from tests.support.sdk.runners import AMPLE, WAIT_S, at_work, counted, ended, messages, order, outcomes, quick
from tests.support.suspension import let_pass
from tests.support.timeouts import time_out

PATIENT = Limits(control_s=3600.0)


class Calls:
    """A runner whose handler counts its calls, by attempt."""

    def __init__(self, runner: WorkerRunner | None = None) -> None:
        self.runner = runner or quick()
        self.made: Counter[str] = Counter()
        self.gate: asyncio.Event | None = None
        self.runner.handler("h", version="v1", payload_version="v1")(self.handle)

    async def handle(self, payload: Any, context: TaskContext) -> str:
        self.made[context.attempt_id] += 1
        if self.gate is not None:
            await self.gate.wait()
        return "done"


async def answer_lost(platform: FakePlatform, request_type: str, number: int, misdeed: Misdeed) -> None:
    """Wait for this request. If the platform stays silent, end the worker's wait for the answer."""
    await platform.until(lambda: len(platform.saw(request_type)) >= number)
    if isinstance(misdeed, Drop | Ignore):
        await time_out(PATIENT.control_s)


@pytest.mark.parametrize("misdeed", [Drop(), Ignore(), Cut(), Say("not a message")])
async def test_a_start_whose_answer_is_lost_is_resumed_and_asked_again_with_the_same_id(misdeed: Misdeed) -> None:
    calls = Calls()
    async with at_work(calls.runner, limits=PATIENT) as platform:
        platform.misbehave("task.start", misdeed)
        task_id = platform.submit("h")
        await answer_lost(platform, "task.start", 1, misdeed)
        assert await ended(platform) == [TaskState.SUCCEEDED]
        assert outcomes(platform, task_id) == ["SUCCEEDED"]
        assert list(messages(platform, "task.start").values()) == [2]
        # Resuming comes before the first capacity, and the start after both.
        assert order(platform, 2)[:4] == ["worker.hello", "worker.resume", "worker.capacity", "task.start"] or order(
            platform, 2
        )[:4] == ["worker.hello", "worker.resume", "task.start", "worker.capacity"]
    assert list(calls.made.values()) == [1]
    assert calls.runner.counts.reconnects == 1


@pytest.mark.parametrize("misdeed", [Drop(), Ignore(), Cut(), Say("not a message")])
async def test_a_report_whose_answer_is_lost_is_made_again_with_the_same_id(misdeed: Misdeed) -> None:
    calls = Calls()
    async with at_work(calls.runner, limits=PATIENT) as platform:
        for _ in range(3):
            platform.misbehave("task.finish", misdeed)
        task_id = platform.submit("h")
        for number in (1, 2, 3):
            await answer_lost(platform, "task.finish", number, misdeed)
        await counted(calls.runner, lambda counts: counts.confirmed == 1)
        assert platform.tasks[task_id].state is TaskState.SUCCEEDED
        assert list(messages(platform, "task.finish").values()) == [4]
        assert len(platform.tasks[task_id].attempts[0].reports) == 1
    assert list(calls.made.values()) == [1]
    assert calls.runner.counts.evidence_only == 0


async def test_a_message_that_the_platform_finds_invalid_costs_the_connection_and_no_task() -> None:
    """The worker sends valid messages, so something between them has changed one."""
    calls = Calls()
    calls.gate = asyncio.Event()
    async with at_work(calls.runner) as platform:
        platform.submit("h")
        await counted(calls.runner, lambda counts: counts.calling == 1)
        connection = platform.connections[-1]
        connection.send(connection.session.fatal(ErrorCode.INVALID_ARGUMENT, "type is not allowed from a client"))
        await counted(calls.runner, lambda counts: counts.reconnects == 1)
        calls.gate.set()
        assert await ended(platform) == [TaskState.SUCCEEDED]
    assert list(calls.made.values()) == [1]


async def test_a_platform_that_never_sends_a_valid_message_ends_the_runner() -> None:
    async with FakePlatform() as platform, platform.client() as client:
        for _ in range(VIOLATIONS_MAX):
            platform.misbehave("worker.capacity", Say("not a message"))
        with pytest.raises(WorkerProtocolError):
            await asyncio.wait_for(Calls().runner.run(client), WAIT_S)
        assert len(platform.connections) == VIOLATIONS_MAX


@pytest.mark.parametrize("code", [ErrorCode.UNAVAILABLE, ErrorCode.INTERNAL])
@pytest.mark.parametrize("request_type", ["task.start", "task.finish"])
async def test_a_platform_that_does_not_know_is_asked_again_on_the_same_connection(
    code: ErrorCode, request_type: str
) -> None:
    calls = Calls()
    async with at_work(calls.runner) as platform:
        for _ in range(5):
            platform.misbehave(request_type, Refuse(code))
        platform.submit("h")
        assert await ended(platform) == [TaskState.SUCCEEDED]
        assert list(messages(platform, request_type).values()) == [6]
    assert list(calls.made.values()) == [1]
    assert calls.runner.counts.reconnects == 0


async def test_a_report_that_the_platform_can_never_record_is_replaced_and_then_given_up() -> None:
    """Whatever the report is, its worker goes on with other tasks."""
    calls = Calls(WorkerRunner(timing=at_once()))
    async with at_work(calls.runner) as platform:
        for _ in range(2 * DEFECTS_MAX):
            platform.misbehave("task.finish", Refuse(ErrorCode.INTERNAL))
        platform.submit("h")
        await counted(calls.runner, lambda counts: counts.refused == 1)
        assert sorted(messages(platform, "task.finish").values()) == [DEFECTS_MAX, DEFECTS_MAX]
        assert await ended(platform, platform.submit("h")) == [TaskState.SUCCEEDED]


async def test_a_start_that_the_platform_can_never_record_is_given_up() -> None:
    calls = Calls(WorkerRunner(timing=at_once()))
    async with at_work(calls.runner) as platform:
        for _ in range(DEFECTS_MAX):
            platform.misbehave("task.start", Refuse(ErrorCode.INTERNAL))
        platform.submit("h")
        await counted(calls.runner, lambda counts: counts.dropped == 1)
        assert list(messages(platform, "task.start").values()) == [DEFECTS_MAX]
    assert calls.made.total() == 0


async def test_a_report_that_the_platform_keeps_no_more_is_sent_once() -> None:
    calls = Calls()
    async with at_work(calls.runner) as platform:
        platform.misbehave("task.finish", Refuse(ErrorCode.RESOURCE_EXHAUSTED))
        platform.submit("h")
        await counted(calls.runner, lambda counts: counts.refused == 1)
        assert list(messages(platform, "task.finish").values()) == [1]


async def test_a_limited_start_is_asked_again_with_the_same_id_and_calls_nothing() -> None:
    calls = Calls()
    async with at_work(calls.runner) as platform:
        for _ in range(4):
            platform.misbehave("task.start", Refuse(ErrorCode.RATE_LIMITED))
        platform.submit("h")
        await platform.until(lambda: len(platform.saw("task.start")) == 4)
        assert calls.made.total() == 0
        assert await ended(platform) == [TaskState.SUCCEEDED]
        assert list(messages(platform, "task.start").values()) == [5]
    assert list(calls.made.values()) == [1]


async def test_a_limited_start_is_given_up_when_the_lease_is_spent(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = Calls()
    async with at_work(calls.runner, limits=AMPLE) as platform:
        for _ in range(1_000):
            platform.misbehave("task.start", Refuse(ErrorCode.RATE_LIMITED))
        task_id = platform.submit("h")
        await platform.until(lambda: platform.saw("task.start") != [])
        await let_pass(monkeypatch, 190)
        assert calls.runner.counts.dropped == 0
        await let_pass(monkeypatch, 10)
        assert calls.runner.counts.dropped == 1
        assert platform.tasks[task_id].state is TaskState.LEASED
        assert calls.made.total() == 0


@pytest.mark.parametrize(
    "code", [ErrorCode.STATE_CONFLICT, ErrorCode.STALE_EPOCH, ErrorCode.INVALID_PROOF, ErrorCode.NOT_FOUND]
)
async def test_a_refused_start_calls_nothing(code: ErrorCode) -> None:
    calls = Calls()
    async with at_work(calls.runner) as platform:
        platform.misbehave("task.start", Refuse(code))
        platform.submit("h")
        await counted(calls.runner, lambda counts: counts.dropped == 1)
        assert len(platform.saw("task.start")) == 1
    assert calls.made.total() == 0
    assert calls.runner.closing_line == "worker_drained=true started=0 confirmed=0 running=0"


async def test_a_start_that_was_recorded_and_confirmed_only_after_its_lease_is_reported_as_not_called() -> None:
    calls = Calls()
    async with at_work(calls.runner) as platform:
        platform.misbehave("task.start", Drop())
        task_id = platform.submit("h")
        await platform.until(lambda: platform.tasks[task_id].state is TaskState.RUNNING)
        platform.lapse(task_id)
        platform.cut()
        await counted(calls.runner, lambda counts: counts.confirmed == 1)
        (held,) = platform.tasks[task_id].attempts
        assert held.outcome == "LEASE_EXPIRED"
        assert [(one.outcome, one.error_code) for one in held.reports] == [(Outcome.FAILED, "HANDLER_NOT_CALLED")]
    assert calls.made.total() == 0
    assert calls.runner.counts.evidence_only == 1


async def test_a_start_that_was_never_recorded_is_dropped_after_its_lease() -> None:
    calls = Calls()
    async with at_work(calls.runner, limits=PATIENT) as platform:
        platform.misbehave("task.start", Ignore())
        task_id = platform.submit("h", max_attempts=1)
        await platform.until(lambda: len(platform.saw("task.start")) == 1)
        platform.lapse(task_id)
        await time_out(PATIENT.control_s)
        await counted(calls.runner, lambda counts: counts.dropped == 1)
        assert outcomes(platform, task_id) == ["UNSTARTED"]
    assert calls.made.total() == 0


async def test_an_assignment_that_is_lost_with_its_connection_comes_again_and_costs_no_attempt() -> None:
    calls = Calls()
    async with at_work(calls.runner) as platform:
        await platform.until(lambda: platform.saw("worker.capacity") != [])
        task_id = platform.submit("h")
        assert platform.tasks[task_id].state is TaskState.LEASED
        platform.cut()
        assert await ended(platform) == [TaskState.SUCCEEDED]
        assert "task.start" not in order(platform, 1)
        assert outcomes(platform, task_id) == ["SUCCEEDED"]
    assert list(calls.made.values()) == [1]


async def test_running_attempts_are_resumed_before_the_capacity_and_not_called_again() -> None:
    calls = Calls()
    calls.gate = asyncio.Event()
    async with at_work(calls.runner) as platform:
        for _ in range(4):
            platform.submit("h")
        await counted(calls.runner, lambda counts: counts.calling == 4)
        for number in (2, 3):
            platform.cut()
            await platform.until(lambda number=number: order(platform, number)[5:] != [])  # type: ignore[misc]  # a test's lambda
            assert order(platform, number)[:6] == ["worker.hello", *["worker.resume"] * 4, "worker.capacity"]
        calls.gate.set()
        assert set(await ended(platform)) == {TaskState.SUCCEEDED}
    assert list(calls.made.values()) == [1, 1, 1, 1]


async def test_more_attempts_than_requests_may_be_in_flight_are_resumed() -> None:
    calls = Calls(quick(concurrency=60))
    calls.gate = asyncio.Event()
    async with at_work(calls.runner, limits=Limits(control_in_flight=8)) as platform:
        for _ in range(60):
            platform.submit("h")
        await counted(calls.runner, lambda counts: counts.calling == 60)
        platform.cut()
        await platform.until(lambda: "worker.capacity" in order(platform, 2))
        assert order(platform, 2).count("worker.resume") == 60
        calls.gate.set()
        assert set(await ended(platform)) == {TaskState.SUCCEEDED}
    assert set(calls.made.values()) == {1}


async def test_results_wait_for_the_next_connection_and_count_once() -> None:
    calls = Calls()
    calls.gate = asyncio.Event()
    async with at_work(calls.runner) as platform:
        task_ids = [platform.submit("h") for _ in range(4)]
        await counted(calls.runner, lambda counts: counts.calling == 4)
        platform.down = True
        platform.cut()
        calls.gate.set()
        await counted(calls.runner, lambda counts: counts.reporting == 4)
        platform.down = False
        assert set(await ended(platform, *task_ids)) == {TaskState.SUCCEEDED}
    assert calls.runner.closing_line == "worker_drained=true started=4 confirmed=4 running=0"


async def test_a_report_that_the_platform_cannot_take_is_replaced_by_unknown() -> None:
    calls = Calls()
    async with at_work(calls.runner) as platform:
        platform.misbehave("task.finish", Refuse(ErrorCode.INVALID_ARGUMENT))
        task_id = platform.submit("h")
        assert await ended(platform) == [TaskState.NEEDS_REVIEW]
        assert platform.tasks[task_id].error_code == "INVALID_RESULT"
        assert len(messages(platform, "task.finish")) == 2
    assert calls.runner.counts.confirmed == 1


async def test_a_report_that_is_refused_for_good_is_counted_and_the_worker_goes_on() -> None:
    calls = Calls()
    async with at_work(calls.runner) as platform:
        platform.misbehave("task.finish", Refuse(ErrorCode.INVALID_ARGUMENT))
        platform.misbehave("task.finish", Refuse(ErrorCode.INVALID_ARGUMENT))
        platform.submit("h")
        await counted(calls.runner, lambda counts: counts.refused == 1)
        assert await ended(platform, platform.submit("h")) == [TaskState.SUCCEEDED]
    assert calls.runner.closing_line == "worker_drained=false started=2 confirmed=1 running=0"


async def test_a_cancelled_that_nobody_asked_for_is_unknown() -> None:
    runner = quick()

    @runner.handler("h", version="v1", payload_version="v1")
    async def handler(payload: Any) -> None:
        raise WorkerCancelled

    async with at_work(runner) as platform:
        task_id = platform.submit("h")
        assert await ended(platform) == [TaskState.NEEDS_REVIEW]
        assert platform.tasks[task_id].error_code == "CANCELLED_UNASKED"
        assert len(platform.saw("task.finish")) == 1


@pytest.fixture
def _no_drain(monkeypatch: pytest.MonkeyPatch) -> None:
    """A worker that was replaced cannot report, so it would wait for the whole drain."""
    monkeypatch.setattr("orbit.sdk.runner.worker.DRAIN_AFTER_FAILURE_S", 0.0)


@pytest.mark.usefixtures("_no_drain")
@pytest.mark.parametrize("request_type", ["worker.capacity", "task.start", "task.finish"])
async def test_a_worker_whose_identity_another_process_uses_ends_and_says_so(
    caplog: pytest.LogCaptureFixture, request_type: str
) -> None:
    """Two that dialled again and again would fence each other for ever."""
    calls = Calls()
    async with FakePlatform() as platform, platform.client() as client:
        platform.misbehave(request_type, Refuse(ErrorCode.SESSION_FENCED))
        platform.submit("h")
        with pytest.raises(WorkerError) as caught:
            await asyncio.wait_for(calls.runner.run(client), WAIT_S)
        assert caught.value.code == "SESSION_FENCED"
        assert len(platform.connections) == 1
    assert "another process uses the same registration" in caplog.text


@pytest.mark.usefixtures("_no_drain")
async def test_a_worker_is_not_taken_for_another_one_where_a_hello_of_its_own_may_have_come_late() -> None:
    """Once for each time that a hello had no answer."""
    calls = Calls()
    async with (
        FakePlatform(limits=Limits(handshake_s=1000.0, control_s=3600.0)) as platform,
        platform.client() as client,
    ):
        platform.misbehave("worker.hello", Ignore())
        for _ in range(2):
            platform.misbehave("task.start", Refuse(ErrorCode.SESSION_FENCED))
        platform.submit("h")
        running = asyncio.create_task(calls.runner.run(client))
        await platform.until(lambda: platform.saw("worker.hello") != [])
        await time_out(platform.limits.handshake_s)
        with pytest.raises(WorkerError):
            await asyncio.wait_for(running, WAIT_S)
        assert len(platform.connections) == 3


async def test_reports_that_wait_for_their_answers_hold_back_new_work() -> None:
    """A place is free again when its handler has ended, so unanswered reports could pile up without bound."""
    calls = Calls(quick(concurrency=2))
    async with at_work(calls.runner) as platform:
        for _ in range(3):
            platform.misbehave("task.finish", Drop())
            platform.submit("h")
        await platform.until(lambda: [one.capacity for one in platform.saw("worker.capacity")] == [2, 0])
        assert calls.runner.counts.reporting == 3
        waiting = platform.submit("h")
        await asyncio.sleep(0)
        assert platform.tasks[waiting].attempts == []
        platform.cut()
        assert set(await ended(platform)) == {TaskState.SUCCEEDED}
    assert set(calls.made.values()) == {1}
    assert calls.runner.closing_line == "worker_drained=true started=4 confirmed=4 running=0"

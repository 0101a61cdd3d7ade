"""A worker that cannot do its work does not look healthy, and says what holds it."""

from __future__ import annotations

import asyncio
import logging
import time
from functools import partial
from typing import Any

import pytest

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.limits import Limits
from orbit.runtime import lease_clock
from orbit.sdk import WorkerRunner
from orbit.sdk.runner.health import HealthTracker
from orbit.sdk.runner.lag import LagWatch
from orbit.sdk.session.supervise import Timing
from orbit.sdk.testing import FakePlatform, Ignore, Refuse
from tests.support.processes.waiting import until, wait_until
from tests.support.sdk.runners import at_work, ended, leftovers, quick, running
from tests.support.suspension import let_pass

BEAT_S = Limits().heartbeat_s


@pytest.fixture(autouse=True)
def _health_on_the_lease_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit.sdk.runner.worker.HealthTracker", partial(HealthTracker, clock=lease_clock.now))


class Dialling:
    """Waits between dials until the test lets them go on."""

    def __init__(self) -> None:
        self.go_on = asyncio.Event()
        self.waits: list[float] = []
        self.timing = Timing(sleep=self.sleep, jitter=lambda: 1.0)

    async def sleep(self, seconds: float) -> None:
        self.waits.append(seconds)
        await self.go_on.wait()


def worker(**options: Any) -> WorkerRunner:
    runner = WorkerRunner(**options) if options else quick()
    runner.handler("h", version="v1", payload_version="v1")(lambda payload: payload)
    return runner


def part(name: str) -> asyncio.Task[Any]:
    (found,) = [task for task in asyncio.all_tasks() if task.get_name() == f"orbit-runner-{name}"]
    return found


@pytest.mark.parametrize("name", ["assignments", "cancellations", "heartbeat"])
async def test_a_part_that_dies_alone_makes_the_worker_unhealthy_and_the_next_session_heals_it(name: str) -> None:
    dialling = Dialling()
    runner = worker(timing=dialling.timing)
    async with at_work(runner) as platform:
        await platform.until(lambda: platform.saw("worker.capacity") != [])
        await until(lambda: runner.healthy)
        part(name).cancel()
        await until(lambda: not runner.healthy)
        assert runner.health.reasons == (f"the session's task for {name} has ended unexpectedly",)
        dialling.go_on.set()
        assert await ended(platform, platform.submit("h")) == [TaskState.SUCCEEDED]
        await until(lambda: runner.healthy)


async def test_heartbeats_without_an_answer_make_the_worker_unhealthy(monkeypatch: pytest.MonkeyPatch) -> None:
    runner = worker()
    async with at_work(runner) as platform:
        await platform.until(lambda: platform.saw("worker.capacity") != [])
        platform.misbehave("worker.capacity", Ignore())
        await let_pass(monkeypatch, BEAT_S)
        assert (len(platform.saw("worker.capacity")), runner.healthy) == (2, True)
        await let_pass(monkeypatch, BEAT_S)
        (reason,) = runner.health.reasons
        assert reason.startswith("no answer to a heartbeat")
        platform.cut()
        assert await ended(platform, platform.submit("h")) == [TaskState.SUCCEEDED]
        assert runner.healthy


async def test_a_platform_without_its_database_keeps_its_session_and_is_no_sign_of_health(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    runner = worker()
    async with at_work(runner) as platform:
        await platform.until(lambda: platform.saw("worker.capacity") != [])
        for _ in range(1_000):
            platform.misbehave("worker.capacity", Refuse(ErrorCode.UNAVAILABLE))
        for _ in range(2):
            await let_pass(monkeypatch, BEAT_S)
        assert len(platform.saw("worker.capacity")) >= 3
        assert not runner.healthy
        platform.misdeeds.clear()
        await until(lambda: runner.healthy)
        assert len(platform.connections) == 1


@pytest.mark.parametrize("had_a_session", [False, True])
async def test_a_worker_that_is_not_welcomed_in_time_is_not_healthy(
    monkeypatch: pytest.MonkeyPatch, had_a_session: bool
) -> None:
    runner = worker()
    async with FakePlatform() as platform, platform.client() as client:
        platform.down = not had_a_session
        async with running(runner, client):
            if had_a_session:
                await platform.until(lambda: platform.saw("worker.capacity") != [])
                platform.down = True
                platform.cut()
            await let_pass(monkeypatch, platform.limits.handshake_s)
            (reason,) = runner.health.reasons
            assert reason.startswith("no welcome for")
            platform.down = False
            await until(lambda: runner.healthy)


async def test_waits_grow_while_sessions_are_welcomed_and_dropped_at_once() -> None:
    dialling = Dialling()
    dialling.go_on.set()
    runner = worker(timing=dialling.timing)
    async with at_work(runner) as platform:
        for number in range(1, 6):
            await platform.until(lambda number=number: len(platform.saw("worker.capacity")) >= number)  # type: ignore[misc]  # a test's lambda
            platform.cut()
            await platform.until(lambda number=number: len(platform.connections) > number)  # type: ignore[misc]  # a test's lambda
    # The ceiling doubles although each session was welcomed: none of them lasted.
    assert dialling.waits[:5] == [0.2, 0.4, 0.8, 1.6, 3.2]


async def test_a_handler_that_blocks_the_loop_is_named_in_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    runner = quick()
    named = "blocked for more than 1.0 s by orbit-handler report.render@v2 attempt "

    @runner.handler("report.render", version="v2", payload_version="v1")
    async def blocking(payload: Any) -> None:
        # The warning names the innermost line of Python, so this one calls only built-in functions.
        give_up_at, records = time.monotonic() + 20, caplog.records
        before = len(records)
        while len(records) == before and time.monotonic() < give_up_at:
            time.sleep(0.05)

    with caplog.at_level(logging.WARNING, "orbit.sdk.runner.lag"):
        async with at_work(runner) as platform:
            assert await ended(platform, platform.submit("report.render", version="v2")) == [TaskState.SUCCEEDED]
            await until(lambda: "the event loop runs again after" in caplog.text.partition(named)[2])
    (blocked,) = (one for one in caplog.messages if named in one)
    assert "test_health.py:" in blocked
    assert leftovers() == []


async def test_a_worker_whose_loop_stands_still_is_stalled_until_it_runs_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit.sdk.runner.worker.LagWatch", partial(LagWatch, look_s=0.01, warn_s=0.01))
    runner = quick()

    @runner.handler("h")
    async def blocking(payload: Any) -> None:
        wait_until(lambda: runner.health.stalled is not None, "the watch to notice")

    async with at_work(runner, limits=Limits(heartbeat_s=0.1)) as platform:
        assert await ended(platform, platform.submit("h")) == [TaskState.SUCCEEDED]
        await until(lambda: runner.health.stalled is None)

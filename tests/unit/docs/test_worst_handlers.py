"""Common mistakes in handlers have the consequences that docs/reference/sdk.md and the SDK's API name."""

from __future__ import annotations

import asyncio
import sys
import time
from typing import Any

import pytest

from orbit.protocol.http.tasks import TaskState
from orbit.sdk import WorkerFailure, WorkerRunner
from orbit.sdk.testing import FakePlatform
from tests.support.sdk.runners import WAIT_S, at_work, ended, outcomes, quick


def runner_of(handler: Any, **options: Any) -> WorkerRunner:
    runner = quick(**options)
    runner.handler("h", version="v1", payload_version="v1")(handler)
    runner.handler("other", version="v1", payload_version="v1")(lambda payload: payload)
    return runner


async def test_a_swallowed_exception_is_a_success(caplog: pytest.LogCaptureFixture) -> None:
    def handler(payload: Any) -> Any:
        try:
            return 1 / 0
        except Exception as error:  # noqa: BLE001 - the point
            return {"error": str(error)}

    async with at_work(runner_of(handler)) as platform:
        platform.submit("h")
        assert await ended(platform) == [TaskState.SUCCEEDED]
    assert caplog.messages == [line for line in caplog.messages if "connect" in line]


async def test_work_in_the_background_is_not_waited_for() -> None:
    work: list[asyncio.Task[None]] = []

    async def handler(payload: Any) -> None:
        work.append(asyncio.create_task(asyncio.sleep(600)))

    runner = runner_of(handler)
    async with at_work(runner) as platform:
        platform.submit("h")
        assert await ended(platform) == [TaskState.SUCCEEDED]
    assert runner.closing_line.startswith("worker_drained=true")
    assert not work[0].done()
    work[0].cancel()


async def test_a_retryable_failure_repeats_the_effect() -> None:
    charged: list[int] = []

    def handler(payload: Any) -> None:
        charged.append(1)
        if len(charged) == 1:
            raise WorkerFailure("NO_RECEIPT", retryable=True)

    async with at_work(runner_of(handler)) as platform:
        platform.submit("h", max_attempts=2)
        assert await ended(platform) == [TaskState.SUCCEEDED]
    assert len(charged) == 2


async def test_an_ordinary_exception_needs_a_review() -> None:
    def handler(payload: Any) -> None:
        raise ValueError

    async with at_work(runner_of(handler)) as platform:
        task_id = platform.submit("h", max_attempts=3)
        assert await ended(platform) == [TaskState.NEEDS_REVIEW]
        assert outcomes(platform, task_id) == ["UNKNOWN"]


async def test_a_blocked_loop_is_logged_with_its_place(caplog: pytest.LogCaptureFixture) -> None:
    states: list[TaskState] = []
    platforms: list[FakePlatform] = []

    async def handler(payload: str) -> None:
        until = time.monotonic() + WAIT_S
        while "has been blocked for more than" not in caplog.text and time.monotonic() < until:
            time.sleep(0.01)
        states.append(platforms[0].tasks[payload].state)

    async with at_work(runner_of(handler)) as platform:
        platforms.append(platform)
        platform.submit("h", platform.submit("other"))
        assert await ended(platform) == [TaskState.SUCCEEDED] * 2
    assert "test_worst_handlers.py:" in caplog.text
    assert states != [TaskState.SUCCEEDED]


async def test_a_handler_that_does_not_stop_keeps_its_place() -> None:
    ending = asyncio.Event()

    async def handler(payload: Any) -> str:
        while not ending.is_set():
            try:
                await ending.wait()
            except asyncio.CancelledError:
                continue
        return "done"

    async with at_work(runner_of(handler, concurrency=2)) as platform:
        task_id = platform.submit("h", attempt_timeout_ms=500)
        assert await ended(platform) == [TaskState.NEEDS_REVIEW]
        await platform.until(lambda: platform.saw("worker.capacity")[-1].capacity == 1)
        ending.set()
        await platform.until(lambda: len(platform.tasks[task_id].attempts[0].reports) == 2)
        assert platform.tasks[task_id].state is TaskState.NEEDS_REVIEW
        await platform.until(lambda: platform.saw("worker.capacity")[-1].capacity == 2)


async def test_sys_exit_ends_only_the_attempt() -> None:
    async with at_work(runner_of(sys.exit)) as platform:
        task_id = platform.submit("h", 1)
        assert await ended(platform) == [TaskState.NEEDS_REVIEW]
        assert outcomes(platform, task_id) == ["UNKNOWN"]
        assert await ended(platform, platform.submit("other")) == [TaskState.SUCCEEDED]

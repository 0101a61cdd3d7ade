"""A worker on a machine that gives it no more threads."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from orbit.protocol.http.tasks import TaskState
from orbit.sdk.runner import threads
from orbit.sdk.testing import FakePlatform
from tests.support.sdk.runners import at_work, ended, quick
from tests.support.timeouts import time_out


class Machine:
    """Refuses new threads like Linux does at RLIMIT_NPROC."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.more = 0
        start = threading.Thread.start

        def refuse_or_start(thread: threading.Thread) -> None:
            if self.more <= 0:
                raise RuntimeError("can't start new thread")
            self.more -= 1
            start(thread)

        monkeypatch.setattr(threading.Thread, "start", refuse_or_start)


def capacities(platform: FakePlatform) -> list[int]:
    """What the worker has announced so far."""
    return [one.capacity for one in platform.saw("worker.capacity")]


async def test_a_task_without_a_thread_was_not_called_and_the_worker_takes_fewer(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(threads, "AGAIN_S", 600.0)
    machine = Machine(monkeypatch)
    calls: list[Any] = []
    runner = quick(concurrency=3)
    runner.handler("h", version="v1", payload_version="v1")(calls.append)
    async with at_work(runner) as platform:
        task_id = platform.submit("h", 1, max_attempts=5)
        await platform.until(lambda: 0 in capacities(platform))
        (report,) = platform.tasks[task_id].attempts[0].reports
        assert (report.outcome, report.error_code, report.retryable) == ("FAILED", "HANDLER_NOT_CALLED", True)
        assert runner.healthy
        assert calls == []
        machine.more = 10
        await time_out(threads.AGAIN_S)
        assert await ended(platform) == [TaskState.SUCCEEDED]
        assert capacities(platform)[-1] == 3
    assert calls == [1]
    assert "cannot start another thread" in caplog.text
    assert len(caplog.messages) < 20


async def test_the_threads_that_there_are_go_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threads, "AGAIN_S", 600.0)
    machine, gate = Machine(monkeypatch), threading.Event()
    machine.more = 2  # one watches the event loop
    runner = quick(concurrency=2)
    runner.handler("h", version="v1", payload_version="v1")(gate.wait)
    async with at_work(runner) as platform:
        waiting = platform.submit("h", 60)
        await platform.until(lambda: platform.tasks[waiting].state is TaskState.RUNNING)
        other = platform.submit("h", 0)
        assert await ended(platform, other) == [TaskState.FAILED]
        await platform.until(lambda: capacities(platform)[-1] == 1)
        gate.set()
        assert await ended(platform, waiting) == [TaskState.SUCCEEDED]
        assert set(await ended(platform, *(platform.submit("h", 0) for _ in range(5)))) == {TaskState.SUCCEEDED}

"""How soon a runner tries again during an outage, and how much of its leases is left when one begins."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from orbit.protocol.errors import ErrorCode
from orbit.protocol.limits import Limits
from orbit.sdk import WorkerRunner
from orbit.sdk.session.supervise import Timing
from orbit.sdk.testing import Hold, Refuse
from tests.support.processes.waiting import until
from tests.support.sdk.runners import at_work, counted
from tests.support.suspension import let_pass

LEASE_S = 75.0
LIMITS = Limits(task_lease_s=LEASE_S, heartbeat_s=3_600.0, read_idle_s=3_600.0, control_s=3_600.0)


class Unlucky:
    """A runner that always draws the longest wait. It notes its waits before reconnecting, and skips them."""

    def __init__(self) -> None:
        self.waits: list[float] = []
        self.may_end = asyncio.Event()
        self.runner = WorkerRunner(timing=Timing(sleep=self._sleep, jitter=lambda: 1.0))

        @self.runner.handler("h", version="v1", payload_version="v1")
        async def handler(payload: object) -> None:
            await self.may_end.wait()

    async def _sleep(self, seconds: float) -> None:
        self.waits.append(seconds)
        await asyncio.sleep(0.001)

    async def longest_of_next_waits(self) -> float:
        self.waits.clear()
        await until(lambda: len(self.waits) >= 10)
        return max(self.waits)

    @asynccontextmanager
    async def with_a_task(self):
        async with at_work(self.runner, limits=LIMITS) as platform:
            platform.submit("h")
            await counted(self.runner, lambda counts: counts.calling == 1)
            yield platform
            platform.down = False
            self.may_end.set()
            await counted(self.runner, lambda counts: counts.confirmed == 1)


async def test_a_runner_reconnects_within_a_second_for_as_long_as_it_has_a_lease(monkeypatch: pytest.MonkeyPatch):
    worker = Unlucky()
    async with worker.with_a_task() as platform:
        platform.down = True
        platform.cut()
        assert await worker.longest_of_next_waits() == 1.0
        worker.may_end.set()
        await counted(worker.runner, lambda counts: counts.reporting == 1)
        assert await worker.longest_of_next_waits() == 1.0
        await let_pass(monkeypatch, LEASE_S)
        assert await worker.longest_of_next_waits() == 15.0


async def test_a_renewal_that_was_due_in_an_outage_is_sent_as_soon_as_orbit_is_back(monkeypatch: pytest.MonkeyPatch):
    async with Unlucky().with_a_task() as platform:
        platform.down = True
        platform.cut()
        await let_pass(monkeypatch, 11)
        assert platform.saw("task.renew") == []
        platform.down = False
        async with asyncio.timeout(9):  # less than the time until the next renewal
            await platform.until(lambda: len(platform.saw("task.renew")) == 1)


async def test_a_renewal_that_finds_no_database_is_repeated_within_a_second(monkeypatch: pytest.MonkeyPatch):
    async with Unlucky().with_a_task() as platform:
        for _ in range(8):
            platform.misbehave("task.renew", Refuse(ErrorCode.UNAVAILABLE))
        await let_pass(monkeypatch, 10)
        for _ in range(8):
            await let_pass(monkeypatch, 1)
        assert len(platform.saw("task.renew")) == 9


async def test_a_slow_answer_does_not_delay_the_next_renewal(monkeypatch: pytest.MonkeyPatch):
    async with Unlucky().with_a_task() as platform:
        platform.misbehave("task.renew", Hold(answer := asyncio.Event()))
        await let_pass(monkeypatch, 10)
        await let_pass(monkeypatch, 8)
        answer.set()
        await let_pass(monkeypatch, 2)
        assert len(platform.saw("task.renew")) == 2

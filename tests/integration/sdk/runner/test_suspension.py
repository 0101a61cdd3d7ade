"""A worker on a machine that was suspended for longer than its leases, and whose old connection answers no more."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from orbit.sdk import StopReason, TaskContext
from orbit.sdk.testing import Ignore
from tests.support.sdk.runners import at_work, counted, quick
from tests.support.suspension import suspend

if TYPE_CHECKING:
    import pytest


async def test_its_handlers_are_stopped_when_it_wakes_up(monkeypatch: pytest.MonkeyPatch) -> None:
    runner = quick(concurrency=2)
    reasons: list[StopReason | None] = []
    left_s: list[float] = []

    @runner.handler("async", version="v1", payload_version="v1")
    async def _(payload: Any, context: TaskContext) -> None:
        try:
            await asyncio.sleep(60)
        finally:
            reasons.append(context.cancelled.reason)
            left_s.append(context.remaining_s)

    @runner.handler("sync", version="v1", payload_version="v1")
    def _(payload: Any, context: TaskContext) -> None:
        context.cancelled.wait(60)
        reasons.append(context.cancelled.reason)
        left_s.append(context.remaining_s)

    async with at_work(runner) as platform:
        for name in ("async", "sync"):
            platform.misbehave("task.renew", Ignore())
            platform.submit(name, attempt_timeout_ms=100_000)
        await counted(runner, lambda counts: counts.calling == 2)

        suspend(monkeypatch, 60)

        # The promise is a second. Without it, the leases of 30 s would outlast this wait.
        await counted(runner, lambda counts: counts.running == 0)
        await counted(runner, lambda counts: counts.confirmed == 2)
        platform.cut()  # or the drain waits for the answers to the renewals
    assert reasons == [StopReason.LEASE_LOST] * 2
    assert all(0 < left < 41 for left in left_s)

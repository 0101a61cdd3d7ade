"""A running `WorkerRunner` for tests. Its end is checked."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from orbit.protocol.http.tasks import TaskState
from orbit.protocol.limits import Limits
from orbit.runtime import lease_clock
from orbit.sdk import OrbitClient, RunnerCounts, WorkerRunner
from orbit.sdk.session.supervise import Timing
from orbit.sdk.testing import FakePlatform

WAIT_S = 25.0
AMPLE = Limits(task_lease_s=300.0, local_margin_s=100.0, heartbeat_s=3_600.0)
"""For tests that use `let_pass`. A lease is renewed after 10 s, and a handler is stopped 100 s before its end."""
ENDED = frozenset({TaskState.SUCCEEDED, TaskState.FAILED, TaskState.CANCELLED, TaskState.NEEDS_REVIEW})


def quick(**options: Any) -> WorkerRunner:
    """A runner that reconnects and repeats soon: after a fiftieth of the longest random wait."""
    return WorkerRunner(timing=Timing(jitter=lambda: 0.02), **options)


@asynccontextmanager
async def running(
    runner: WorkerRunner, client: OrbitClient, *, stop_s: float = 5.0, alone: bool = True
) -> AsyncIterator[asyncio.Task[RunnerCounts]]:
    """Run a runner. At the end, stop it and check that `run()` ends, the counts are consistent and no SDK task
    remains."""
    task = asyncio.create_task(runner.run(client), name="test-run")
    await asyncio.sleep(0)
    try:
        yield task
        await asyncio.wait_for(runner.stop(stop_s), WAIT_S)
        await asyncio.wait_for(task, WAIT_S)
    finally:
        task.cancel()
        await asyncio.wait([task])
    assert whole(runner.counts), runner.counts
    assert not alone or leftovers() == []


@asynccontextmanager
async def at_work(
    runner: WorkerRunner, *, limits: Limits | None = None, clock: Callable[[], float] = lease_clock.now, **options: Any
) -> AsyncIterator[FakePlatform]:
    """Run a platform in memory and the runner that works for it."""
    async with FakePlatform(limits=limits, clock=clock) as platform, platform.client() as client:
        async with running(runner, client, **options):
            yield platform
        for connection in platform.connections:
            assert not connection.open


def whole(counts: RunnerCounts) -> bool:
    """Whether each attempt is counted exactly once."""
    started = counts.calling + counts.reporting + counts.confirmed + counts.refused + counts.abandoned
    return counts.assigned == counts.waiting + counts.dropped + counts.started and counts.started == started


async def counted(runner: WorkerRunner, condition: Callable[[RunnerCounts], bool]) -> RunnerCounts:
    """Wait for a condition on the runner's counts."""
    try:
        return await asyncio.wait_for(runner.until(condition), WAIT_S)
    except TimeoutError:
        raise AssertionError(f"the counts did not match in time: {runner.counts}") from None


async def ended(platform: FakePlatform, *task_ids: str) -> list[TaskState]:
    """Wait until these tasks have ended, by default all of them. Return their states."""
    ids = task_ids or tuple(platform.tasks)
    await platform.until(
        lambda: all(platform.tasks[one].state in ENDED for one in ids),
        f"{[platform.tasks[one].state.value for one in ids]}",
    )
    return [platform.tasks[one].state for one in ids]


def outcomes(platform: FakePlatform, task_id: str) -> list[str | None]:
    """How a task's attempts ended, oldest first."""
    return [held.outcome for held in platform.tasks[task_id].attempts]


def messages(platform: FakePlatform, kind: str) -> Counter[str]:
    """How often each message id of a type was seen."""
    return Counter(seen.message_id for seen in platform.seen if seen.type == kind)


def order(platform: FakePlatform, connection: int) -> list[str]:
    """The types of the frames of one connection, in order."""
    return [seen.type for seen in platform.seen if seen.connection == connection]


def leftovers() -> list[str]:
    """Names of tasks of the SDK that still exist."""
    return [task.get_name() for task in asyncio.all_tasks() if task.get_name().startswith("orbit-")]

"""Code for all producers and workers of benchmarks, on both sides."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any

from bench.harness.agent import serve
from bench.harness.mix import shuffled
from bench.harness.peer import wait_until

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable


async def side_by_side(call: Callable[[Any], Awaitable[Any]], items: Iterable[Any], concurrency: int) -> None:
    """Make one call for each item, `concurrency` of them at a time."""
    rest = iter(items)

    async def one_after_another() -> None:
        for item in rest:
            await call(item)

    async with asyncio.TaskGroup() as group:
        for _ in range(concurrency):
            group.create_task(one_after_another())


async def timed(work: Awaitable[None]) -> dict[str, Any]:
    """Run this work. Return the times of its beginning and end."""
    begun = time.monotonic()
    await work
    return {"begun": begun, "ended": time.monotonic()}


async def run_mix(submit: Callable[[str], object], stored: Callable[[], int], succeeded: Callable[[], int]) -> None:
    """Run as an application. `submit` takes a kind of the mix, and the others count all results so far. All may block.

    The command `work` submits one task after the other, and waits for their results.
    """
    submitted = 0

    async def run_all(tasks: int) -> None:
        for kind in shuffled(tasks):
            submit(kind)
        wait_until(lambda: stored() >= submitted, f"{submitted} results stored", poll_s=0.1)

    async def work(tasks: int) -> dict[str, Any]:
        nonlocal submitted
        submitted += tasks
        took = await timed(run_all(tasks))
        if (good := succeeded()) != submitted:
            raise RuntimeError(f"{good} of {submitted} tasks have succeeded")
        return took

    await serve(work=work)

"""Code for all producers and workers of benchmarks, on both sides."""

from __future__ import annotations

import asyncio
import random
import time
from typing import TYPE_CHECKING, Any
from uuid import uuid4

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


async def produce(
    submit_one: Callable[[dict[str, Any]], Awaitable[Any]],
    submit_many: Callable[[list[dict[str, Any]]], Awaitable[Any]] | None = None,
    **more: Any,
) -> None:
    """Run as a producer. The payload of each task has the time of its submission.

    The command `submit` submits tasks as fast as possible, `submit_many` several with each call, and `trickle` one at a
    time with pauses. `more` has further commands.
    """

    async def one(_: int) -> None:
        await submit_one({"at": time.monotonic()})

    async def submit(tasks: int, concurrency: int) -> dict[str, Any]:
        return await timed(side_by_side(one, range(tasks), concurrency))

    async def trickle(tasks: int, pause_s: float) -> dict[str, Any]:
        for number in range(tasks):
            await one(number)
            await asyncio.sleep(pause_s)
        return {}

    async def submit_all(tasks: int, each: int) -> dict[str, Any]:
        assert submit_many is not None

        async def work() -> None:
            for first in range(0, tasks, each):
                at = time.monotonic()
                await submit_many([{"at": at}] * min(each, tasks - first))

        return await timed(work())

    await serve(submit=submit, submit_many=submit_all, trickle=trickle, **more)


class Handled:
    """The handler of the tasks. It only records the time since each submission."""

    def __init__(self) -> None:
        self._latencies_ms: list[float] = []
        self._wanted = 0
        self._enough = asyncio.Event()

    def __call__(self, payload: dict[str, Any]) -> None:
        """Handle one task."""
        self._latencies_ms.append((time.monotonic() - payload["at"]) * 1000)
        if len(self._latencies_ms) >= self._wanted:
            self._enough.set()

    async def until(self, tasks: int) -> None:
        """Wait until this number of tasks was handled since the last answer."""
        self._wanted = tasks
        self._enough.clear()
        if len(self._latencies_ms) < tasks:
            await self._enough.wait()

    def answer(self) -> dict[str, Any]:
        """Return the current time and the recorded latencies, and begin again."""
        latencies_ms, self._latencies_ms = self._latencies_ms, []
        return {"ended": time.monotonic(), "latencies_ms": latencies_ms}


async def run_shop(place: Callable[[str], Awaitable[object]], is_paid: Callable[[str | None], Awaitable[bool]]) -> None:
    """Run as an application. `place` commits an order with its task. `is_paid` reads one order, or for None all.

    The command `rush` places orders as fast as possible, and `trickle` one at a time. Both wait for the results.
    """

    async def until_paid(key: str | None, every_s: float) -> None:
        while not await is_paid(key):  # noqa: ASYNC110 - a database has no event
            await asyncio.sleep(every_s)

    async def rush(orders: int, concurrency: int) -> dict[str, Any]:
        async def work() -> None:
            await side_by_side(place, (uuid4().hex for _ in range(orders)), concurrency)
            await until_paid(None, 0.05)

        return await timed(work())

    async def trickle(orders: int, pause_s: float) -> dict[str, Any]:
        latencies_ms = []
        for _ in range(orders):
            await asyncio.sleep(pause_s * random.uniform(1, 1.25))  # so that it keeps no step with a poll
            await place(key := uuid4().hex)
            took = await timed(until_paid(key, 0.001))
            latencies_ms.append((took["ended"] - took["begun"]) * 1000)
        return {"latencies_ms": latencies_ms}

    await serve(rush=rush, trickle=trickle)


async def run_mix(submit: Callable[[str], object], stored: Callable[[], int], succeeded: Callable[[], int]) -> None:
    """Run as an application. `submit` takes a kind of the mix, and the others count all results so far. All may block.

    The command `work` submits one task after the other, and waits for their results. `trickle` times single tasks
    that do nothing, from the call to the stored result.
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

    async def run_one() -> None:
        submit("nothing.0")
        wait_until(lambda: stored() >= submitted, "the result stored", poll_s=0.005)

    async def trickle(tasks: int, pause_s: float) -> dict[str, Any]:
        nonlocal submitted
        latencies_ms = []
        for _ in range(tasks):
            await asyncio.sleep(pause_s * random.uniform(0.5, 1.5))  # so that it keeps no step with a poll
            submitted += 1
            took = await timed(run_one())
            latencies_ms.append((took["ended"] - took["begun"]) * 1000)
        return {"latencies_ms": latencies_ms}

    await serve(work=work, trickle=trickle)

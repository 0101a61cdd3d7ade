"""Orbit's worker with plain functions. Arguments: its concurrency, and `threads` or `processes`.

It takes the tasks `bench`, which do nothing, and `compute`.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import time
from typing import Any

from bench.harness.agent import serve
from bench.harness.mix import compute, nothing
from orbit.sdk import OrbitClient, WorkerRunner


async def main(concurrency: int, where: str) -> None:
    """Work until stdin closes."""
    # The code of an older commit has only threads, and no such argument.
    options: dict[str, Any] = {"processes": True} if where == "processes" else {}
    runner = WorkerRunner(concurrency=concurrency, **options)
    runner.handler("bench")(nothing)
    runner.handler("compute")(compute)
    finished = 0

    async def work(tasks: int) -> dict[str, Any]:
        """Wait until the platform has confirmed the end of this number of further tasks."""
        nonlocal finished
        finished += tasks
        counts = await runner.until(lambda counts: counts.confirmed >= finished)
        return {"ended": time.monotonic(), "running": counts.running}

    async def running(tasks: int) -> dict[str, Any]:
        """Wait until this number of handlers run."""
        await runner.until(lambda counts: counts.running == tasks)
        return {}

    async with OrbitClient.from_environment(os.environ) as client:
        working = asyncio.create_task(runner.run(client))
        await asyncio.sleep(0)  # let run() begin, because the counts belong to it
        await serve(work=work, running=running)
        await runner.stop(5)
        await working


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    asyncio.run(main(int(sys.argv[1]), sys.argv[2]))

"""Orbit's worker: a WorkerRunner whose handler does nothing. Argument: its concurrency."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from typing import Any

from bench.harness.agent import serve
from orbit.sdk import OrbitClient, WorkerRunner


async def main(concurrency: int) -> None:
    """Work until stdin closes."""
    runner = WorkerRunner(concurrency=concurrency)

    @runner.handler("bench", version="v1", payload_version="v1")
    async def handle(_payload: dict[str, Any]) -> bool:
        return True

    async with OrbitClient.from_environment(os.environ) as client:
        running = asyncio.create_task(runner.run(client))
        await asyncio.sleep(0)  # let run() begin, so that it can be stopped
        await serve()
        await runner.stop(5)
        await running


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    asyncio.run(main(int(sys.argv[1])))

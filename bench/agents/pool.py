"""A process pool of the standard library, with the tasks that compute. Argument: its number of processes."""

from __future__ import annotations

import asyncio
import sys
from concurrent.futures import ProcessPoolExecutor
from typing import Any

from bench.harness.agent import serve
from bench.harness.mix import compute, nothing
from bench.harness.work import timed


def main(processes: int) -> None:
    """Work until stdin closes."""
    with ProcessPoolExecutor(processes) as pool:
        pool.submit(nothing, {}).result()  # forks, before there are threads

        async def run_all(tasks: int) -> None:
            list(pool.map(compute, [{}] * tasks))

        async def work(tasks: int) -> dict[str, Any]:
            return await timed(run_all(tasks))

        asyncio.run(serve(work=work))


if __name__ == "__main__":
    main(int(sys.argv[1]))

"""A Celery application with the mix, whose results say when each task was sent and ended. As a program, it sends."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any

import celery

from bench.harness.agent import serve
from bench.harness.mix import KINDS, shuffled
from bench.harness.pace import paced

if TYPE_CHECKING:
    from collections.abc import Callable

app = celery.Celery("bench", broker_transport="receiver.celery:Transport")
app.conf.update(task_acks_late=True, worker_concurrency=8)


def _timed(kind: str) -> Callable[[dict[str, float]], dict[str, float]]:
    def task(times: dict[str, float]) -> dict[str, float]:
        KINDS[kind]({})
        return times | {"ended": time.time()}

    return task


TASKS = {kind: app.task(name=kind)(_timed(kind)) for kind in KINDS}


async def mix(tasks: int, every_s: float) -> dict[str, Any]:
    """Send so many tasks of the mix."""
    async for kind in paced(shuffled(tasks), every_s):
        TASKS[kind].delay({"sent": time.time()})
    return {}


async def chain(tasks: int) -> dict[str, Any]:
    """Send one chain of empty tasks. Each passes on when the chain was sent."""
    celery.chain([TASKS["nothing.0"].s() for _ in range(tasks)]).delay({"sent": time.time()})
    return {}


if __name__ == "__main__":
    asyncio.run(serve(mix=mix, chain=chain))

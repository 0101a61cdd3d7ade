"""A Celery application that has the same empty task with and without `exactly_once`. As a program, it sends them."""

from __future__ import annotations

import asyncio
from typing import Any

import celery

from bench.harness.agent import serve
from bench.harness.pace import paced

app = celery.Celery("bench", broker_transport="receiver.celery:Transport")
app.conf.update(worker_concurrency=8)


def credit(_wallet_id: int) -> None:
    """Change nothing, so that all that is written is the cost of the task itself."""


TASKS = {"plain": app.task(name="plain")(credit), "exactly_once": app.task(name="once", exactly_once=True)(credit)}


async def send(kind: str, tasks: int, every_s: float) -> dict[str, Any]:
    """Send so many tasks, without waiting for their results."""
    async for number in paced(range(tasks), every_s):
        TASKS[kind].delay(number)
    return {}


if __name__ == "__main__":
    asyncio.run(serve(send=send))

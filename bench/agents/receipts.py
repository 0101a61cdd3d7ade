"""A Django project that has the same task with `once` and with `atomic`. As a program, it sends them."""

from __future__ import annotations

import asyncio
import resource
import time
from typing import Any

import celery
from django.db import connection, transaction

from bench.harness.agent import ANSWER_S, serve
from bench.harness.pace import paced
from receiver import once

app = celery.Celery("bench", broker_transport="receiver.celery:Transport")
app.conf.update(worker_concurrency=8)


def credit(wallet_id: int) -> None:
    """The smallest task that writes."""
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO credits (wallet_id) VALUES (%s)", [wallet_id])


def _steps(task: Any, count: int, first_run: dict[str, float] | None = None) -> dict[str, Any]:
    """Run empty steps, and skip them in a retry."""
    begun, peak_kib = time.monotonic(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    for number in range(count):
        once(abs, key=number)(number)
    grown_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - peak_kib
    cost = {"ms": (time.monotonic() - begun) * 1000, "MiB": grown_kib / 1024}
    if first_run is None:
        raise task.retry(args=(count, cost), countdown=0)
    return {"run": first_run, "skipped": cost}


TASKS = {
    "once": app.task(name="once", acks_late=True)(once(credit)),
    "atomic": app.task(name="atomic", acks_late=True)(transaction.atomic(credit)),
    "steps": app.task(name="steps", bind=True)(_steps),
}


async def send(kind: str, tasks: int, every_s: float) -> dict[str, Any]:
    """Send so many tasks, without waiting for their results."""
    async for number in paced(range(tasks), every_s):
        TASKS[kind].delay(number)
    return {}


async def steps(count: int) -> dict[str, Any]:
    """Return the cost of running so many steps, and that of skipping them."""
    return await asyncio.to_thread(lambda: TASKS["steps"].delay(count).get(ANSWER_S))


if __name__ == "__main__":
    asyncio.run(serve(send=send, steps=steps))

"""The empty tasks of a Django project, for Celery and for its App. As a program, it sends flows and waits for them."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

import celery
import django
from django.db import transaction

from bench.harness.agent import ANSWER_S, serve
from bench.harness.peer import wait_until
from receiver.django import app as project

if TYPE_CHECKING:
    from collections.abc import Callable

POLL_S: Final = 0.05

app = celery.Celery("bench", broker_transport="receiver.celery:Transport")
app.conf.update(worker_concurrency=8)


def _increment(number: int) -> int:
    return number + 1


def _total(numbers: list[int]) -> int:
    return sum(numbers)


increment = app.task(name="increment")(_increment)
total = app.task(name="total")(_total)
node = project.task("node")(_increment)


def _chord(tasks: int) -> None:
    with transaction.atomic():
        result = celery.chord([increment.s(0) for _ in range(tasks)], total.s()).delay()
    _await_value(result, tasks)


def _chain(tasks: int) -> None:
    _await_value(celery.chain(increment.s(0), *(increment.s() for _ in range(tasks - 1))).delay(), tasks)


def _await_value(result: Any, wanted: int) -> None:
    # `get` alone would also read the state of each parent at each poll.
    if (value := result.get(ANSWER_S, interval=POLL_S, follow_parents=False)) != wanted:
        raise RuntimeError(f"the flow has returned {value}, and not {wanted}")


def _after(tasks: int) -> None:
    with transaction.atomic():
        key = node.submit(0, after=[node.submit(0) for _ in range(tasks)])
    wait_until(lambda: getattr(node.result(key), "state", None) == "SUCCEEDED", "the last task stored", poll_s=POLL_S)


_FLOWS: Final[dict[str, Callable[[int], None]]] = {"chord": _chord, "chain": _chain, "after": _after}


async def run(kind: str, tasks: int) -> dict[str, Any]:
    """Send a flow of so many tasks, apart from the one that joins them, and wait for its last result."""
    begun = time.monotonic()
    await asyncio.to_thread(_FLOWS[kind], tasks)
    return {"seconds": time.monotonic() - begun}


if __name__ == "__main__":
    django.setup()
    asyncio.run(serve(run=run))

"""An application that sends empty Celery tasks at random times."""

from __future__ import annotations

import asyncio
import os
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import cycle
from typing import TYPE_CHECKING, Any, Final

from bench.harness.agent import START_S, serve
from bench.harness.arrivals import arrivals

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

GET_EVERY: Final = 4
"""Only one of so many tasks is awaited, because the polls of all would take much CPU time from the worker."""
POLL_S: Final = 0.05


def _get_ms(result: Any, number: int, sent: float) -> float:
    if (value := result.get(START_S, interval=POLL_S)) != number:
        raise RuntimeError(f"task {number} has returned {value}")
    return (time.monotonic() - sent) * 1000


async def send(
    kinds: Iterator[Callable[[str, int], Any]],
    getters: ThreadPoolExecutor,
    *,
    path: str,
    tasks: int,
    rate: float,
    get: bool,
) -> dict[str, Any]:
    """Answer with the time just before each call and, with `get`, with the times from there until `.get()` returned."""
    sent, gets = [], []
    for number in arrivals(tasks, rate):
        sent.append(time.monotonic())
        result = next(kinds)(path, number)
        if get and number % GET_EVERY == 0:
            gets.append(getters.submit(_get_ms, result, number, sent[-1]))
    return {"sent": sent, "get_ms": [one.result() for one in gets]}


def _kinds() -> list[Callable[[str, int], Any]]:
    if "DJANGO_SETTINGS_MODULE" in os.environ:
        import django

        os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"  # the event loop has nothing else to do, so a query may block it
        django.setup()
    from bench.peers.celery_steady import TASKS

    return [task.delay for task in TASKS]


def main() -> None:
    """Send until stdin closes. The kinds take turns."""
    with ThreadPoolExecutor(16) as getters:
        asyncio.run(serve(send=partial(send, cycle(_kinds()), getters)))


if __name__ == "__main__":
    main()

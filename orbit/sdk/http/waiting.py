"""Wait until tasks are over.

Orbit answers some requests when the task is over. They occupy connections, so there are only a few of them at a
time. Tasks beyond these are read again and again. `TaskCalls` reads them together.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from orbit.protocol.backoff import reconnect_delay
from orbit.protocol.http.tasks import OVER, Task
from orbit.protocol.limits import Limits
from orbit.sdk.errors import OrbitError
from orbit.sdk.http.tasks import TaskCalls
from orbit.sdk.http.transport import CONNECTIONS, HTTP

T = TypeVar("T")

HELD: Final = CONNECTIONS // 4
"""The maximum number of requests that wait in Orbit."""
FIRST_PAUSE_S: Final = 0.1
LAST_PAUSE_S: Final = 2.0


async def patiently(call: Callable[[], Awaitable[T]], patience_s: float) -> T:
    """Repeat a call that is safe to repeat while its error is temporary, for at most `patience_s` seconds.

    The last error is raised. A call that has begun is not interrupted.
    """
    clock = asyncio.get_running_loop().time
    deadline = clock() + patience_s
    failures = 0
    while True:
        try:
            return await call()
        except OrbitError as error:
            pause_s = pause_after(error, failures)
            if pause_s is None or clock() + pause_s >= deadline:
                raise
        await asyncio.sleep(pause_s)
        failures += 1


def pause_after(error: OrbitError, failures: int) -> float | None:
    """Return how long to wait before the next try, or None if it would fail again."""
    if not error.temporary:
        return None
    return error.retry_after_s or reconnect_delay(failures, random.random())  # noqa: S311 - spreads clients, no secret


class TaskWaits:
    """The waits of one client."""

    def __init__(self, http: HTTP, tasks: TaskCalls, limits: Limits) -> None:
        self._http = http
        self._tasks = tasks
        self._wait_s = limits.task_wait_s
        self._free = HELD

    async def until_over(self, task_id: str) -> Task:
        """Return the task when it is over. It survives outages: only permanent errors are raised. Safe to cancel."""
        failures = 0
        pause_s = FIRST_PAUSE_S
        while True:
            try:
                if self._free > 0:
                    task = await self._held(task_id)
                    if task.state not in OVER:
                        await asyncio.sleep(FIRST_PAUSE_S)  # a node that stops answers at once
                else:
                    task = await self._tasks.get(task_id)
                    if task.state not in OVER:
                        await asyncio.sleep(pause_s)
                        pause_s = min(LAST_PAUSE_S, pause_s * 1.5)
            except OrbitError as error:
                wait_s = pause_after(error, failures)
                if wait_s is None:
                    raise
                await asyncio.sleep(wait_s)
                failures += 1
            else:
                failures = 0
                if task.state in OVER:
                    return task

    async def _held(self, task_id: str) -> Task:
        self._free -= 1
        try:
            query = {"wait_s": str(self._wait_s)}
            return await self._http.call("GET", f"/v1/tasks/{task_id}", Task, query=query, wait_s=self._wait_s)
        finally:
            self._free += 1

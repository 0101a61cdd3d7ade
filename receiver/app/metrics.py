"""The metric of the tasks that wait for a worker.

Orbit counts the *due* tasks, which wait and whose delay has ended, by `Capability`: a task type's name and versions.
Only the app knows the *queue name*, such as Celery's "mail", of each capability. A worker takes the capabilities of the
queue names that it serves. So a task is counted under the name whose workers would take it now, even if it was sent
before its route changed.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from orbit.runtime import metrics
from orbit.runtime.recent import CachedValue
from orbit.sdk import Capability, OrbitClient, OrbitError
from receiver.app.queues import UNKNOWN_QUEUE
from receiver.core.observe.monitor import COUNT_INTERVAL_S
from receiver.core.observe.service import Service

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.protocol.http.due import DueTasks
    from receiver.app.definition import App

TIMEOUT_S: Final = 2.0


class WaitingTasks(Service):
    def __init__(self, client: OrbitClient, app: App | None) -> None:
        self._counts = CachedValue(lambda: count_waiting(client, app), every_s=COUNT_INTERVAL_S)

    async def metrics(self, database_answers: object) -> bytes:
        counts = await self._counts.get()
        due = metrics.gauge("receiver_tasks_waiting", "Due tasks that wait for a worker.", counts, "queue_name")
        return metrics.text([due])

    async def close(self) -> None:
        await self._counts.close()


async def count_waiting(client: OrbitClient, app: App | None) -> dict[str, int]:
    """Count the due tasks by queue name. There are none without an App, or if Orbit does not answer. Safe to cancel."""
    if app is None:
        return {}
    try:
        async with asyncio.timeout(TIMEOUT_S):
            due = await client.count_due_tasks()
        # Every task type of the app is a key. Those without a queue name keep the value None.
        return count_by_queue_name(due, dict.fromkeys(app.handlers) | app.queues_by_capability())
    except (OrbitError, TimeoutError):
        return {}


def count_by_queue_name(due: DueTasks, queues: Mapping[Capability, str | None]) -> dict[str, int]:
    """Add up Orbit's counts by queue name. An empty queue has 0, so that an autoscaler can tell it from missing data.

    A task whose queue is None is for any worker, and is not counted. An example is the internal task that tells
    Celery's result backend which tasks were revoked.
    """
    counts = {name: 0 for name in queues.values() if name is not None}
    for kind in due.kinds:
        capability = Capability(
            handler=kind.handler, handler_version=kind.handler_version, payload_version=kind.payload_version
        )
        name = queues.get(capability, UNKNOWN_QUEUE)
        if name is not None:
            counts[name] = counts.get(name, 0) + kind.count
    return counts

"""How many tasks wait for a worker, for each queue name.

Orbit counts by handler, and only the app knows the queue of each. So the numbers follow the same rule by which workers
choose their tasks, also for a task that was sent before its route changed.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from orbit.sdk import Capability, OrbitError
from receiver.app.definition import App

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.protocol.http.due import DueTasks
    from orbit.sdk import OrbitClient

UNKNOWN: Final = "(unknown)"
"""Stands for the tasks that this app does not define, which more of its workers would not take either."""
ANSWER_S: Final = 2.0


async def count_waiting(client: OrbitClient, handler: object) -> dict[str, int] | None:
    """Return None if the receiver's handler is no App, or if Orbit does not tell in time. Safe to cancel."""
    if not isinstance(handler, App):
        return None
    try:
        async with asyncio.timeout(ANSWER_S):
            due = await client.count_due_tasks()
        return by_queue_name(due, dict.fromkeys(handler.handlers) | handler.queues_by_capability())
    except (OrbitError, TimeoutError):
        return None


def by_queue_name(due: DueTasks, queues: Mapping[Capability, str | None]) -> dict[str, int]:
    """Add up the counts. An empty queue has 0, so that an autoscaler can tell it from a missing answer.

    A task whose queue is None, such as the notice of a revocation, is for any worker, and is not counted.
    """
    counts = {name: 0 for name in queues.values() if name is not None}
    for kind in due.kinds:
        capability = Capability(
            handler=kind.handler, handler_version=kind.handler_version, payload_version=kind.payload_version
        )
        name = queues.get(capability, UNKNOWN)
        if name is not None:
            counts[name] = counts.get(name, 0) + kind.count
    return counts

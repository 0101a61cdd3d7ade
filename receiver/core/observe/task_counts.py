"""Count the tasks that wait in Orbit, either for a worker or for an operator.

Orbit counts the *due* tasks, which wait and whose delay has ended, by `Capability`: a task type's name and versions.
Only the app knows the *queue name*, such as Celery's "mail", of each capability. A worker takes the capabilities of the
queue names that it serves. So a task is counted under the name whose workers would take it now, even if it was sent
before its route changed.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.sdk import Capability, OrbitClient, OrbitError, TaskState
from receiver.app.detection import is_app

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.protocol.http.due import DueTasks
    from orbit.sdk import TaskCauses

UNKNOWN_QUEUE: Final = "(unknown)"
"""The queue name for tasks that this app does not define. Starting more of its workers would not help those."""
TIMEOUT_S: Final = 2.0

NOT_STARTED_CAUSES: Final = ("DEADLINE_EXCEEDED", "UNSTARTED_LEASE_EXPIRED", "HANDLER_NOT_CALLED")
"""The causes of a task that has failed for lack of a worker: none came in time, or it died before calling the task."""


async def count_waiting(client: OrbitClient, handler: object) -> dict[str, int] | None:
    """Count the due tasks by queue name. Safe to cancel.

    `handler` is the receiver's result handler. Return None if it is not an App, and so knows no queue names, or if
    Orbit does not answer in time.
    """
    if not is_app(handler):
        return None
    try:
        async with asyncio.timeout(TIMEOUT_S):
            due = await client.count_due_tasks()
        # Every task type of the app is a key. Those without a queue name keep the value None.
        return count_by_queue_name(due, dict.fromkeys(handler.handlers) | handler.queues_by_capability())
    except (OrbitError, TimeoutError):
        return None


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


class ReviewCount(NamedTuple):
    """The number of tasks that need review and that no retry has replaced. With `is_capped`, there can be more."""

    tasks: int
    is_capped: bool


class UnstartedCount(NamedTuple):
    """The number of tasks that have failed before they started, and the `command` that retries them.

    With `is_capped`, there can be more.
    """

    tasks: int
    is_capped: bool
    command: str


async def count_reviews(client: OrbitClient, within_s: float) -> ReviewCount | None:
    """Count the tasks that need review, or return None as `read_causes` does. Safe to cancel."""
    counts = await read_causes(client, within_s)
    return None if counts is None else sum_reviews(counts)


async def read_causes(client: OrbitClient, within_s: float) -> TaskCauses | None:
    """Return Orbit's counts of tasks by state and cause, or None if it refuses or is too slow. Safe to cancel.

    Orbit only counts the newest tasks of each state, and lists the states that have more in `incomplete`.

    An error is not reported here: a receiver also works without the permission tasks:read and with an Orbit that is too
    old for this request, and other checks report an outage.
    """
    try:
        async with asyncio.timeout(within_s):
            return await client.list_task_causes()
    except (OrbitError, TimeoutError):
        return None


async def is_queue_paused(client: OrbitClient, within_s: float) -> bool:
    """Whether Orbit's queue is paused. An error counts as False, for the reasons in `read_causes`. Safe to cancel."""
    try:
        async with asyncio.timeout(within_s):
            queues = (await client.list_queues()).queues
    except (OrbitError, TimeoutError):
        return False
    return any(queue.paused for queue in queues if queue.queue_id == client.credentials.queue_id)


def sum_reviews(counts: TaskCauses) -> ReviewCount:
    """Add up the tasks that need review."""
    number = sum(group.open for group in counts.causes if group.state is TaskState.NEEDS_REVIEW)
    return ReviewCount(number, TaskState.NEEDS_REVIEW in counts.incomplete)


def sum_unstarted(counts: TaskCauses) -> UnstartedCount:
    """Add up the tasks that have failed while they waited for a start."""
    groups = [
        group
        for group in counts.causes
        if group.state is TaskState.FAILED and group.cause in NOT_STARTED_CAUSES and group.open
    ]
    causes = " ".join(f"--cause {cause}" for cause in sorted({group.cause for group in groups}))
    # The count includes tasks that are themselves retries and have failed in the same way. Without --again, the command
    # would skip those.
    command = f"orbit task retry --all --again --state FAILED --exact {causes}"
    return UnstartedCount(sum(group.open for group in groups), TaskState.FAILED in counts.incomplete, command)

"""Count the tasks that wait in Orbit for an operator."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.sdk import OrbitClient, OrbitError, TaskState

if TYPE_CHECKING:
    from orbit.sdk import TaskCauses

NOT_STARTED_CAUSES: Final = ("DEADLINE_EXCEEDED", "UNSTARTED_LEASE_EXPIRED", "HANDLER_NOT_CALLED")
"""The causes of a task that has failed for lack of a worker: none came in time, or it died before calling the task."""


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

"""How many of the application's tasks wait in Orbit for a person: for a review, a repetition or a resume."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.sdk import OrbitClient, OrbitError, TaskState

if TYPE_CHECKING:
    from orbit.sdk import TaskCauses

NOT_STARTED: Final = ("DEADLINE_EXCEEDED", "UNSTARTED_LEASE_EXPIRED", "HANDLER_NOT_CALLED")
"""The causes of a task that has failed for lack of a worker: none came in time, or it ended before the call."""


class Reviews(NamedTuple):
    """The number of tasks that need review and that no retry has replaced. If it is `capped`, there can be more."""

    open: int
    capped: bool


class Unstarted(NamedTuple):
    """The same for the tasks that have failed while they waited for a start. `command` repeats them."""

    open: int
    capped: bool
    command: str


async def count_reviews(client: OrbitClient, within_s: float) -> Reviews | None:
    """Count the tasks that need review, or return None as `read_causes` does. Safe to cancel."""
    counted = await read_causes(client, within_s)
    return None if counted is None else reviews_in(counted)


async def read_causes(client: OrbitClient, within_s: float) -> TaskCauses | None:
    """Return Orbit's counts, or None if it does not answer in time or refuses. Safe to cancel.

    A failure is no problem here: a receiver works without tasks:read and with an older node, and other checks report an
    outage.
    """
    try:
        async with asyncio.timeout(within_s):
            return await client.list_task_causes()
    except (OrbitError, TimeoutError):
        return None


async def is_queue_paused(client: OrbitClient, within_s: float) -> bool:
    """Whether Orbit says in time that the queue is paused. As for `read_causes`, a failure is none. Safe to cancel."""
    try:
        async with asyncio.timeout(within_s):
            queues = (await client.list_queues()).queues
    except (OrbitError, TimeoutError):
        return False
    return any(one.paused for one in queues if one.queue_id == client.credentials.queue_id)


def reviews_in(counted: TaskCauses) -> Reviews:
    """Add up the tasks that need review."""
    number = sum(one.open for one in counted.causes if one.state is TaskState.NEEDS_REVIEW)
    return Reviews(number, TaskState.NEEDS_REVIEW in counted.incomplete)


def unstarted_in(counted: TaskCauses) -> Unstarted:
    """Add up the tasks that have failed while they waited for a start."""
    groups = [one for one in counted.causes if one.state is TaskState.FAILED and one.cause in NOT_STARTED and one.open]
    causes = " ".join(f"--cause {cause}" for cause in sorted({one.cause for one in groups}))
    # A retry that has expired too is counted, so the command must not skip it.
    command = f"orbit task retry --all --again --state FAILED --exact {causes}"
    return Unstarted(sum(one.open for one in groups), TaskState.FAILED in counted.incomplete, command)

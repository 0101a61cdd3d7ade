"""How many of the application's tasks wait in Orbit for a person's review."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from orbit.sdk import OrbitClient, OrbitError, TaskState


class Reviews(NamedTuple):
    """The number of tasks that need review and that no retry has replaced. If it is `capped`, there can be more."""

    open: int
    capped: bool


async def count_reviews(client: OrbitClient, within_s: float) -> Reviews | None:
    """Count the tasks that need review, or return None if Orbit does not answer in time or refuses. Safe to cancel.

    A failure is no problem here: a receiver works without tasks:read and with an older node, and other checks report an
    outage.
    """
    try:
        async with asyncio.timeout(within_s):
            counted = await client.list_task_causes()
    except (OrbitError, TimeoutError):
        return None
    number = sum(one.open for one in counted.causes if one.state is TaskState.NEEDS_REVIEW)
    return Reviews(number, TaskState.NEEDS_REVIEW in counted.incomplete)

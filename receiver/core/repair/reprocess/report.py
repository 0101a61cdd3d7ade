"""Tell an operator of a rebuild that has not finished."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from orbit.page.problem import Problem
from receiver.core.records.rebuilds import read_hold
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.setup.names import read_names

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool


async def rebuild_problem(lanes: Lane | LanePool, scope: Mapping[str, str]) -> Problem | None:
    """Return the problem, or None if there is no such rebuild. Raises NotCommitted. Safe to cancel."""
    names = [scope["consumer_name"], *(await read_names(lanes, scope, subscription=None)).others]
    hold = await lanes.read(partial(read_hold, queue_id=scope["queue_id"], names=names), budget_s=CALL_TIMEOUT_S)
    if hold is None:
        return None
    return Problem(
        source="database",
        title=f"The {hold.title}, so the receiver has paused",
        advice="Rows can be missing until then, and results wait in Orbit. To give it up, use"
        f" `receiver reprocess --run {hold.run} --abandon`. Otherwise, unless it is still running, continue it:",
        command=hold.command,
        urgent=True,
    )

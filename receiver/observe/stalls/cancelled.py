"""Find the complete chords whose callbacks will never be sent, because the internal task for that was cancelled.

`orbit task cancel --all` can hit such a task unnoticed. The search starts in Orbit, because no index tells the few
released joins of chords from the many of `after`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from orbit.protocol.http.tasks import TaskState
from receiver.observe.stalls.internal import internal_tasks
from receiver.records.access import Rows
from receiver.records.joins import lookups
from receiver.records.joins.states import Join, State, join_id_of
from receiver.records.outbox import blocked
from receiver.records.outbox.rows import CALL_S

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.protocol.http.search import FoundTask
    from orbit.sdk import OrbitClient


class Cancelled(NamedTuple):
    """A chord, and its cancelled task."""

    join: Join
    run: FoundTask


async def cancelled_chords(client: OrbitClient, lanes: Lane | LanePool, subscription_id: str) -> list[Cancelled]:
    """Return those that nobody has retried or dismissed. Raises OrbitError and NotCommitted. Safe to cancel."""
    found = await internal_tasks(client, subscription_id, [TaskState.CANCELLED])
    runs = {run.task.key: run for run in found if run.task.key}
    rows = Rows(lanes, {}, CALL_S)
    chords = [row for row in await blocked.announced(rows, list(runs)) if row.is_chord]
    ids, large = [join_id_of(row.chord) for row in chords if row.chord], [row.key for row in chords if not row.chord]
    return [
        Cancelled(join, runs[join.key])
        for join in await lookups.of_rows(rows, ids, large, State.RELEASED)
        if join.state == State.RELEASED and join.key and join.key in runs
    ]

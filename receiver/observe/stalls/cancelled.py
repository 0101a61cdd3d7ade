"""Find the complete chords whose callbacks will never be sent, because the internal task for that was cancelled.

`orbit task cancel --all` can hit such a task unnoticed. The search starts in Orbit, because no index tells the few
released joins of chords from the many of `after`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.http.tasks import TaskState
from receiver.flows.reading import BY_KEY, JOINS
from receiver.observe.stalls.internal import internal_tasks
from receiver.outbox.rows import CALL_S
from receiver.records.access import Rows, if_migrated, sql
from receiver.records.joins.states import Join, State, join_id_of

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.protocol.http.search import FoundTask
    from orbit.sdk import OrbitClient

CHORDS: Final = sql(
    "SELECT operation_key, request->>'$.payload.end.chord' FROM receiver_outbox FORCE INDEX (PRIMARY)"
    " WHERE operation_key IN ($keys)"
    " AND CAST(IF(JSON_VALID(request), request->>'$.payload.end.state', NULL) AS BINARY) = 'JOINED'"
)


class Cancelled(NamedTuple):
    """A chord, and its cancelled task."""

    join: Join
    run: FoundTask


async def cancelled_chords(client: OrbitClient, lanes: Lane | LanePool, subscription_id: str) -> list[Cancelled]:
    """Return those that nobody has retried or dismissed. Raises OrbitError and NotCommitted. Safe to cancel."""
    found = await internal_tasks(client, subscription_id, [TaskState.CANCELLED])
    runs = {run.task.key: run for run in found if run.task.key}
    rows = Rows(lanes, {}, CALL_S)
    chords = await if_migrated(rows.fetch(CHORDS, keys=list(runs))) or []
    joins = await rows.fetch(JOINS, ids=[join_id_of(chord) for _, chord in chords if chord])
    # The row of a chord with a large callback only refers to its message, and so does not name its join.
    joins += await rows.fetch(BY_KEY, state=State.RELEASED.value, keys=[key for key, chord in chords if not chord])
    return [
        Cancelled(join, runs[join.key])
        for join in map(Join._make, joins)
        if join.state == State.RELEASED and join.key and join.key in runs
    ]

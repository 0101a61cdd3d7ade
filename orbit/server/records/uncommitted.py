"""Find the `exactly_once` tasks whose body is not known to have committed.

Their worker only hands the payload back. The body runs when a receiver stores that result, and the receiver
acknowledges it after the COMMIT. So the deliveries tell, and nothing more has to be stored.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.statement import Statement
from orbit.protocol import marker
from orbit.protocol.http.tasks import DeliveryState, Uncommitted
from orbit.server.records import marker_sql
from orbit.server.records.subscriptions import CLOSED, OPEN, by_open_index
from orbit.server.records.tables import deliveries, events, subscriptions, tasks

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction


def _deliveries_of(condition: str) -> Statement:
    return Statement(
        f"""
        SELECT {by_open_index()} STRAIGHT_JOIN t.task_id, s.binding IS NOT NULL, {OPEN}, s.enabled, d.state
        FROM {tasks} AS t FORCE INDEX (PRIMARY)
            JOIN {events} AS e ON e.task_id = t.task_id AND e.task_version = t.version
            JOIN {subscriptions} AS s ON s.queue_id = t.queue_id
            JOIN {deliveries} AS d FORCE INDEX (uq_deliveries_event)
                ON d.subscription_id = s.subscription_id AND d.event_id = e.event_id
        WHERE t.task_id IN (%s) AND {condition}
        """,
        ("task_ids",),
    )


_OF_OPEN: Final = _deliveries_of(OPEN)
_OF_CLOSED: Final = _deliveries_of(CLOSED)
_HANDED_BACK: Final = Statement(
    f"""
    SELECT task_id FROM {tasks} FORCE INDEX (PRIMARY)
    WHERE task_id IN (%s) AND {marker_sql.is_marked("result", "task_id", "%s")}
        AND NOT {marker_sql.has_end_tag("result")}
    """,
    ("task_ids", "start"),
)


async def of_tasks(tx: Transaction, succeeded: Sequence[str]) -> dict[str, Uncommitted]:
    """Return those of these tasks that have an uncommitted body. It reads no result that is acknowledged."""
    if not succeeded:
        return {}
    # Orbit does not know who runs the bodies. So it takes receivers before other consumers, and among them those that
    # are neither closed nor paused. If several remain, all must have acknowledged.
    by_rank: dict[str, dict[tuple[int, int, int], set[str]]] = {task_id: {} for task_id in succeeded}
    rows = await tx.fetch(_OF_OPEN, {"task_ids": succeeded})
    # There can be many closed subscriptions, and none of them comes before an open receiver.
    if without_receiver := set(succeeded) - {task_id for task_id, is_receiver, *_ in rows if is_receiver}:
        rows += await tx.fetch(_OF_CLOSED, {"task_ids": sorted(without_receiver)})
    for task_id, is_receiver, is_open, enabled, state in rows:
        by_rank[task_id].setdefault((is_receiver, is_open, enabled), set()).add(state)
    states = {task_id: ranks[max(ranks)] if ranks else set() for task_id, ranks in by_rank.items()}
    if not (doubtful := [task_id for task_id in succeeded if states[task_id] != {DeliveryState.ACKED}]):
        return {}
    return {
        task_id: Uncommitted.DISCARDED if DeliveryState.DISCARDED in states[task_id] else Uncommitted.PENDING
        for (task_id,) in await tx.fetch(_HANDED_BACK, {"task_ids": doubtful, "start": marker.BEFORE_ID})
    }

"""The SQL to read frozen events again. Nothing is ordered by id alone, because old ids are random.

Each list merges ranges of an index that deliveries and tasks need anyway, so writing an event costs nothing more.
"""
# ruff: noqa: S608 - only constants are put into the texts

from __future__ import annotations

from typing import Final

from sqlalchemy import bindparam, select

from orbit.mysql.statement import Statement, compile_statement
from orbit.protocol.http.replay import ReplaySource
from orbit.protocol.http.tasks import TaskState
from orbit.server.records.deliveries import is_held, is_missed
from orbit.server.records.tables import deliveries, events, queue_removals, queues, removed_deliveries, tasks

COUNT_MAX: Final = 500_000

_IS_HELD: Final = is_held("d")
_IS_MISSED: Final = is_missed("d")
_RANGES: Final = {
    ReplaySource.ACKNOWLEDGED: ((0, "ACKED"),),
    ReplaySource.SUBSCRIBED: ((0, "ACKED"), (0, "PENDING"), (1, "PENDING"), (1, "LEASED"), (1, "EXPIRED")),
}
_DELIVERIES: Final = f"{deliveries} AS d FORCE INDEX (ix_deliveries_claim) WHERE subscription_id = %s"
_TASKS: Final = f"{tasks} FORCE INDEX (ix_tasks_listed) WHERE queue_id = %s AND application_id = %s"
_EVENTS: Final = (
    f"{events} AS e FORCE INDEX ({{}}) LEFT JOIN {deliveries} AS d FORCE INDEX (uq_deliveries_event)"
    " ON d.subscription_id = %s AND d.event_id = e.event_id"
)
_MAY_GET: Final = (
    "e.event_type IN (%s) AND (e.occurred_at >= %s"
    # Without the LIMIT, OceanBase makes this a join, and may read all tasks for it.
    f" OR (SELECT t.application_id FROM {tasks} AS t WHERE t.task_id = e.task_id LIMIT 1) = %s)"
)
"""Whether the caller may get an event that has no delivery: it is in the gap, or of its own application."""
_VISIBLE: Final = f"e.queue_id = %s AND IF(d.state IS NULL, {_MAY_GET}, d.state <> 'DISCARDED' OR {_IS_MISSED})"
_VIEWER: Final = ("subscription_id", "queue_id", "event_types", "gap_since", "application_id")


def _deliveries(ranges: tuple[tuple[int, str], ...], is_listed: str, *its_names: str) -> Statement:
    merged = " UNION ALL ".join(
        f"(SELECT delivery_no, delivery_id, event_id, {is_listed} AS is_listed FROM {_DELIVERIES}"
        f" AND in_window = {window} AND state = '{state}'"
        " AND delivery_no > %s ORDER BY subscription_id, in_window, state, delivery_no LIMIT %s)"
        for window, state in ranges
    )
    return Statement(
        f"SELECT e.event_id, e.occurred_at, d.delivery_id, d.delivery_no, d.is_listed FROM ({merged}) AS d"
        # For a plain join, OceanBase may read all events.
        f" JOIN LATERAL (SELECT event_id, occurred_at FROM {events} WHERE event_id = d.event_id LIMIT 1) AS e"
        " ORDER BY d.delivery_no LIMIT %s",
        (*(*its_names, "subscription_id", "number", "page") * len(ranges), "page"),
    )


DELIVERIES: Final = {source: _deliveries(ranges, f"NOT {_IS_HELD}") for source, ranges in _RANGES.items()}
"""A page of deliveries in the order of their creation, which for one task is that of its versions.

The last column says whether each is listed. A held one still belongs to the source that a replay has found it in.
"""
HELD: Final = _deliveries(((0, "PENDING"), (1, "PENDING"), (1, "LEASED")), _IS_HELD)
MISSED: Final = _deliveries(((0, "DISCARDED"),), f"(d.updated_at >= %s AND {_IS_MISSED})", "gap_since")
GIVEN_UP: Final = _deliveries(((0, "DISCARDED"),), f"(IFNULL(d.updated_at < %s, 1) AND {_IS_MISSED})", "gap_since")
"""The missed deliveries of gaps that have ended."""
TASKS: Final = Statement(
    " UNION ALL ".join(
        f"(SELECT updated_at, task_id FROM {_TASKS} AND state = '{state}'"
        " AND (updated_at > %s OR (updated_at = %s AND task_id > %s))"
        " ORDER BY queue_id, application_id, state, updated_at, task_id LIMIT %s)"
        for state in TaskState
    )
    + " ORDER BY updated_at, task_id LIMIT %s",
    (*("queue_id", "application_id", "time", "time", "task_id", "page") * len(TaskState), "page"),
)
"""A page of tasks by their last change. A task that changes meanwhile moves to the end, so it is not skipped."""
COUNT_DELIVERIES: Final = Statement(
    f"SELECT COUNT(*) FROM (SELECT 1 FROM {_DELIVERIES} AND ("
    + " OR ".join(f"in_window = {window} AND state = '{state}'" for window, state in _RANGES[ReplaySource.SUBSCRIBED])
    + f") AND delivery_no > %s LIMIT {COUNT_MAX}) AS counted",
    ("subscription_id", "number"),
)
_ACKED: Final = f"{_DELIVERIES} AND in_window = 0 AND state = 'ACKED'"
LAST_ACKED: Final = Statement(f"SELECT MAX(delivery_no) FROM {_ACKED}", ("subscription_id",))
NEXT_ACKED: Final = Statement(
    f"SELECT delivery_no, created_at FROM {_ACKED} AND delivery_no >= %s"
    " ORDER BY subscription_id, in_window, state, delivery_no LIMIT 1",
    ("subscription_id", "number"),
)
"""For a binary search by time, which needs no index by time."""
_STATES: Final = ", ".join(f"'{state}'" for state in TaskState)
COUNT_TASKS: Final = Statement(
    f"SELECT COUNT(*) FROM (SELECT 1 FROM {_TASKS} AND state IN ({_STATES}) AND updated_at >= %s"
    f" LIMIT {COUNT_MAX}) AS counted",
    ("queue_id", "application_id", "time"),
)
OF_TASKS: Final = Statement(
    "SELECT e.event_id, e.occurred_at, d.delivery_id, d.state, e.task_id,"
    f" d.state IS NULL OR d.state = 'DISCARDED' OR {_IS_HELD}, d.updated_at FROM {_EVENTS.format('uq_events_version')}"
    f" WHERE {_VISIBLE} AND e.task_id IN (%s) ORDER BY e.task_id, e.task_version LIMIT %s",
    (*_VIEWER, "task_ids", "most"),
)
"""The sixth column says whether only a replay brings the event: it has no delivery, or a missed or held one."""
SIZES: Final = Statement(
    f"SELECT e.event_id, LENGTH(e.event) FROM {_EVENTS.format('PRIMARY')} WHERE {_VISIBLE} AND e.event_id IN (%s)",
    (*_VIEWER, "event_ids"),
)
TEXTS: Final = Statement(f"SELECT event_id, event FROM {events} WHERE event_id IN (%s)", ("event_ids",))
REMOVED_UNTIL: Final = Statement(
    "SELECT COALESCE(r.removed_until, IF(q.created_at < UTC_TIMESTAMP(6) - INTERVAL q.retention_days DAY,"
    " UTC_TIMESTAMP(6) - INTERVAL q.retention_days DAY, NULL))"
    f" FROM {queues} AS q LEFT JOIN {queue_removals} AS r USING (queue_id) WHERE q.queue_id = %s",
    ("queue_id",),
)
"""How far retention has come. Releases before 0.2.0 left no record, so without one the queue's setting tells."""
REMOVED: Final = Statement(
    f"SELECT event_id, occurred_at FROM {removed_deliveries} WHERE subscription_id = %s"
    " ORDER BY acked_at DESC LIMIT 300",
    ("subscription_id",),
)
"""There are more than `retention.REMEMBERED` if the first of them was acknowledged together with others."""

VISIBLE_TASKS: Final = Statement(
    f"SELECT e.event_id, e.task_id FROM {_EVENTS.format('PRIMARY')}"
    f" WHERE e.queue_id = %s AND (d.state IS NOT NULL OR {_MAY_GET}) AND e.event_id IN (%s)",
    (*_VIEWER, "event_ids"),
)
"""The events that have a delivery in any state, or may get one."""
HOLD_TASKS: Final = compile_statement(
    select(tasks.c.task_id)
    .where(tasks.c.task_id.in_(bindparam("task_ids", expanding=True)))
    .order_by(tasks.c.task_id)
    .with_for_update(read=True)
)
"""Keeps retention from removing them."""

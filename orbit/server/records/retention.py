"""The SQL to find finished tasks that a queue does not keep any longer, and to delete them with all their rows."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import Table, bindparam, delete, exists, literal_column, select, text

from orbit.mysql.statement import Statement, compile_statement
from orbit.protocol.celery import PAYLOAD_VERSION
from orbit.server.decide.delivery import OVER
from orbit.server.records.attempts import TOKEN_FLOOR
from orbit.server.records.subscriptions import OPEN, by_open_index
from orbit.server.records.tables import (
    attempts,
    audit,
    concurrency_permits,
    deliveries,
    events,
    evidence,
    operations,
    queue_removals,
    queues,
    removed_deliveries,
    subscriptions,
    tasks,
    worker_instances,
    worker_receipts,
)
from orbit.server.records.task_reads import after

if TYPE_CHECKING:
    from sqlalchemy import BindParameter

_T: Final = tasks.c
_I: Final = worker_instances.c
_TASK_IDS: Final[BindParameter[Any]] = bindparam("task_ids", expanding=True)

QUEUES: Final = compile_statement(
    select(queues.c.queue_id, literal_column("UTC_TIMESTAMP(6) - INTERVAL retention_days DAY"))
    .where(queues.c.retention_days.is_not(None))
    .order_by(queues.c.queue_id)
)
"""The queues that forget by themselves, and the time before which they do."""
_FIRST_OPEN: Final = " UNION ALL ".join(
    f"(SELECT created_at FROM {deliveries} FORCE INDEX (ix_deliveries_claim) WHERE subscription_id = %s"
    f" AND in_window = {in_window} AND state = '{state}'"
    " ORDER BY subscription_id, in_window, state, delivery_no LIMIT 1)"
    for in_window, state in ((0, "PENDING"), (1, "PENDING"), (1, "LEASED"), (1, "EXPIRED"))
)
OPEN_SINCE: Final = Statement(f"SELECT MIN(created_at) FROM ({_FIRST_OPEN}) AS firsts", ("subscription_id",) * 4)
"""One statement, so that a delivery that changes its state meanwhile is not missed."""
SUBSCRIPTIONS: Final = Statement(
    f"SELECT subscription_id FROM {subscriptions} AS s WHERE queue_id = %s AND ({OPEN} OR ("
    f"SELECT 1 FROM {deliveries} FORCE INDEX (uq_deliveries_event) WHERE subscription_id = s.subscription_id LIMIT 1))",
    ("queue_id",),
)
"""Those that can have deliveries. Each of them costs a lookup for every event that is removed."""
OPEN_SUBSCRIPTIONS: Final = Statement(
    f"SELECT subscription_id, enabled FROM {subscriptions} AS s WHERE queue_id = %s AND {OPEN}", ("queue_id",)
)
NEXT_APPLICATION: Final = Statement(
    f"SELECT application_id FROM {tasks} FORCE INDEX (ix_tasks_listed) WHERE queue_id = %s AND application_id > %s"
    " ORDER BY queue_id, application_id LIMIT 1",
    ("queue_id", "after"),
)
"""The next application that has tasks in a queue. For a DISTINCT, MySQL may read the whole index."""
OLD: Final = compile_statement(
    select(_T.updated_at, _T.task_id, _T.error_code)
    .with_hint(tasks, "FORCE INDEX (ix_tasks_listed)", "mysql")
    .where(
        _T.queue_id == bindparam("queue_id"),
        _T.application_id == bindparam("application_id"),
        _T.state == bindparam("state"),
        after(_T.updated_at),
        _T.updated_at < bindparam("before"),
    )
    .order_by(_T.queue_id, _T.application_id, _T.state, _T.updated_at, _T.task_id)
    .limit(bindparam("page"))
)
"""A page of tasks in one state that have not changed since a time, the oldest first."""
_DELIVERIES_OF_TASK: Final = (
    f"FROM {events} AS e FORCE INDEX (uq_events_version) STRAIGHT_JOIN {subscriptions} AS s ON s.queue_id = e.queue_id"
    f" STRAIGHT_JOIN {deliveries} AS d FORCE INDEX (uq_deliveries_event)"
    " ON d.subscription_id = s.subscription_id AND d.event_id = e.event_id"
    f" WHERE e.task_id = t.task_id AND {OPEN}"
)
_OVER: Final = ", ".join(f"'{state}'" for state in sorted(OVER))
MEMBERS: Final = Statement(
    f"""
    SELECT task_id, application_id, state, error_code, created_at, updated_at, operation_key, concurrency_key,
        IF(payload_version = '{PAYLOAD_VERSION}', labels, NULL), retry_of,
        IF(state = 'SUCCEEDED', NULL, (
            SELECT JSON_ARRAYAGG(details->>'$.new_task_id') FROM {audit} FORCE INDEX (ix_audit_object)
            WHERE object_id = t.task_id AND action = 'task.retry'
        )),
        (SELECT {by_open_index()} MAX(d.updated_at) {_DELIVERIES_OF_TASK}),
        (SELECT {by_open_index()} MAX(d.state NOT IN ({_OVER})) {_DELIVERIES_OF_TASK}),
        (SELECT {by_open_index()} MAX(d.state = 'DISCARDED') {_DELIVERIES_OF_TASK} AND e.task_version = t.version)
    FROM {tasks} AS t FORCE INDEX (PRIMARY) WHERE task_id IN (%s)
    """,
    ("task_ids",),
)
"""The facts for `decide.retention.Member`. No index leads from a task to its retries, but its audit does."""


def _length(column: str) -> str:
    return f"COALESCE(OCTET_LENGTH({column}), 0)"


def _of_attempts(table: Table, index: str) -> str:
    return f"{_ATTEMPTS} STRAIGHT_JOIN {table} AS x FORCE INDEX ({index}) ON x.attempt_id = a.attempt_id {_OF_TASK}"


# With the statistics of a young table, MySQL would read all its rows for each task.
_ATTEMPTS: Final = f"{attempts} AS a FORCE INDEX (uq_attempts_epoch)"
_OF_TASK: Final = "WHERE a.task_id = t.task_id"
_SIZES_IN_OTHER_TABLES: Final = (
    (_length("event"), f"{events} FORCE INDEX (uq_events_version) WHERE task_id = t.task_id"),
    (_length("a.result"), f"{_ATTEMPTS} {_OF_TASK}"),
    (_length("x.result"), _of_attempts(evidence, "PRIMARY")),
    (_length("x.receipt"), _of_attempts(worker_receipts, "ix_worker_receipts_report")),
    (
        f"{_length('details')} + {_length('evidence')}",
        f"{audit} FORCE INDEX (ix_audit_object) WHERE object_id = t.task_id",
    ),
)
_ROW_BYTES: Final = 256
"""About what the ids, times and digests of a row take."""
SIZES: Final = Statement(
    f"SELECT task_id, {_ROW_BYTES} + {_length('t.payload')} + {_length('t.result')}"
    + "".join(
        f" + COALESCE((SELECT SUM({_ROW_BYTES} + {size}) FROM {rows}), 0)" for size, rows in _SIZES_IN_OTHER_TABLES
    )
    + f" FROM {tasks} AS t FORCE INDEX (PRIMARY) WHERE task_id IN (%s)",
    ("task_ids",),
)
"""The bytes of each task with its other rows. A DELETE writes all of them to the binary log."""
LOCK: Final = compile_statement(select(_T.task_id).where(_T.task_id.in_(_TASK_IDS)).with_for_update(skip_locked=True))
NOTE_REMOVAL: Final = Statement(
    f"INSERT INTO {queue_removals} (queue_id, removed_until)"
    f" SELECT %s, newest FROM (SELECT MAX(updated_at) AS newest FROM {tasks} WHERE task_id IN (%s)) AS removed"
    " ON DUPLICATE KEY UPDATE removed_until = GREATEST(removed_until, newest)",
    ("queue_id", "task_ids"),
)
"""Record how far retention has come, so that a replay can say what it lacks."""

REMEMBERED: Final = 100
"""A consumer whose database went back lacks the last one. More are kept, because it may have stored them in another
order than it has acknowledged them."""
REMEMBER: Final = Statement(
    f"INSERT INTO {removed_deliveries} (subscription_id, acked_at, event_id, occurred_at)"
    " SELECT d.subscription_id, COALESCE(d.acked_at, d.updated_at), d.event_id, e.occurred_at"
    f" FROM {deliveries} AS d STRAIGHT_JOIN {events} AS e USING (event_id)"
    " WHERE d.delivery_no IN (%s) AND d.state = 'ACKED'"
    " ON DUPLICATE KEY UPDATE occurred_at = e.occurred_at",
    ("delivery_nos",),
)
FIRST_REMEMBERED: Final = Statement(
    f"SELECT subscription_id, (SELECT acked_at FROM {removed_deliveries} AS r"
    " WHERE r.subscription_id = s.subscription_id"
    f" ORDER BY acked_at DESC LIMIT {REMEMBERED - 1}, 1) FROM {subscriptions} AS s WHERE subscription_id IN (%s)",
    ("subscription_ids",),
)
FORGET: Final = Statement(
    f"DELETE FROM {removed_deliveries} WHERE subscription_id = %s AND acked_at < %s", ("subscription_id", "before")
)

EVENTS: Final = compile_statement(select(events.c.event_id).where(events.c.task_id.in_(_TASK_IDS)))
ATTEMPTS: Final = compile_statement(select(attempts.c.attempt_id).where(attempts.c.task_id.in_(_TASK_IDS)))
DELIVERIES: Final = Statement(
    f"SELECT delivery_no, delivery_id FROM {deliveries} FORCE INDEX (uq_deliveries_event)"
    " WHERE subscription_id IN (%s) AND event_id IN (%s)",
    ("subscription_ids", "event_ids"),
)
"""As a join with the subscriptions, this reads all deliveries of each."""


def _remove(table: Table, column: str, names: str) -> Statement:
    return compile_statement(delete(table).where(table.c[column].in_(bindparam(names, expanding=True))))


REMOVE: Final = {
    "deliveries": _remove(deliveries, "delivery_no", "delivery_nos"),
    "evidence": _remove(evidence, "attempt_id", "attempt_ids"),
    "worker_receipts": _remove(worker_receipts, "attempt_id", "attempt_ids"),
    "attempts": _remove(attempts, "attempt_id", "attempt_ids"),
    "events": _remove(events, "event_id", "event_ids"),
    "tasks": _remove(tasks, "task_id", "task_ids"),
}
"""One DELETE for each table, in the order of locks."""
REMOVE_OPERATIONS: Final = _remove(operations, "resource_id", "ids")
REMOVE_AUDIT: Final = _remove(audit, "object_id", "ids")
CLEAR_EVIDENCE: Final = Statement(
    f"UPDATE {audit} FORCE INDEX (ix_audit_object) SET evidence = NULL"
    " WHERE object_id IN (%s) AND evidence IS NOT NULL",
    ("task_ids",),
)
"""An operator's evidence is free text about the task, so it can have the same personal data as the payload."""

_PERMITS: Final = f"FROM {concurrency_permits} WHERE queue_id = %s AND concurrency_key IN (%s)"
LOCK_FREE_PERMITS: Final = Statement(
    f"SELECT concurrency_key, token {_PERMITS} AND attempt_id IS NULL FOR UPDATE SKIP LOCKED", ("queue_id", "keys")
)
RAISE_FLOOR: Final = Statement(
    f"INSERT INTO {concurrency_permits} (queue_id, concurrency_key, token, updated_at)"
    f" VALUES (%s, '{TOKEN_FLOOR}', %s, UTC_TIMESTAMP(6)) ON DUPLICATE KEY UPDATE token = GREATEST(token, %s)",
    ("queue_id", "token", "token"),
)
REMOVE_PERMITS: Final = Statement(f"DELETE {_PERMITS}", ("queue_id", "keys"))

RECEIPTS: Final = Statement(
    f"""
    SELECT o.namespace_id, o.application_id, o.kind, o.operation_key,
           o.kind LIKE 'tasks.%%' AND o.created_at < UTC_TIMESTAMP(6) - INTERVAL 1 DAY AND t.task_id IS NULL
      FROM (SELECT * FROM {operations} FORCE INDEX (PRIMARY)
             WHERE namespace_id > %s OR (namespace_id = %s AND (application_id > %s OR (application_id = %s
                   AND (kind > %s OR (kind = %s AND operation_key > %s)))))
             ORDER BY namespace_id, application_id, kind, operation_key
             LIMIT %s) AS o
      LEFT JOIN {tasks} AS t ON t.task_id = o.resource_id
     ORDER BY o.namespace_id, o.application_id, o.kind, o.operation_key
    """,
    ("namespace_id", "namespace_id", "application_id", "application_id", "kind", "kind", "operation_key", "page"),
)
"""A page of receipts by their key, and whether the task of each is gone."""
INSTANCES: Final = compile_statement(
    select(
        _I.instance_id,
        _I.queue_id,
        (_I.session_until < text("UTC_TIMESTAMP(6) - INTERVAL 1 DAY"))
        & ~exists(
            select(literal_column("1")).where(attempts.c.instance_id == _I.instance_id).correlate(worker_instances)
        ),
    )
    .where(_I.instance_id > bindparam("after"))
    .order_by(_I.instance_id)
    .limit(bindparam("page"))
)
"""A page of worker instances, and whether each has ended and has no attempts any more."""
REMOVE_INSTANCES: Final = _remove(worker_instances, "instance_id", "instance_ids")

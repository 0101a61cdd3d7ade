"""Queries for the operator's page: single rows, and the newest tasks of a queue, of all applications.

None of them reads a secret, and only DOCUMENTS reads payloads and results. Each has a limit and uses an index, so the
time does not depend on the size of the tables. The server ends a statement after two seconds.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import Final

from orbit.mysql.statement import Statement
from orbit.protocol.http.tasks import TaskState
from orbit.server.decide.delivery import Phase
from orbit.server.records.subscriptions import OPEN, RECEIVER
from orbit.server.records.tables import (
    applications,
    attempts,
    audit,
    deliveries,
    events,
    evidence,
    namespaces,
    queues,
    schedules,
    subscriptions,
    tasks,
    worker_instances,
)

ATTEMPTS_MOST: Final = 50
DELIVERIES_MOST: Final = 50
SCHEDULES_MOST: Final = 20

_LIMITED: Final = "/*+ MAX_EXECUTION_TIME(2000) */"
_QUEUE: Final = "CONCAT(n.name, '/', q.environment, '/', q.name)"
_STATE: Final = f"CASE d.phase WHEN {Phase.DELAYED} THEN 'DELAYED' WHEN {Phase.DUE} THEN 'DUE' ELSE d.state END"
"""A delayed delivery is LEASED in its row, but a reader would conclude from this word that a consumer has it."""

FIND: Final = Statement(
    f"""
    SELECT 'task', task_id FROM {tasks} WHERE task_id = %s
    UNION ALL SELECT 'queue', queue_id FROM {queues} WHERE queue_id = %s
    UNION ALL SELECT 'subscription', subscription_id FROM {subscriptions} WHERE subscription_id = %s
    UNION ALL SELECT 'task', task_id FROM {events} WHERE event_id = %s
    UNION ALL SELECT 'task', task_id FROM {deliveries} JOIN {events} USING (event_id) WHERE delivery_id = %s
    UNION ALL SELECT 'task', task_id FROM {attempts} WHERE attempt_id = %s
    LIMIT 1
    """,
    ("id",) * 6,
)
"""Find what an id is: `task`, `queue` or `subscription`, and the id to show. An event, for example, has a task."""

KEYED: Final = Statement(
    f"""
    SELECT {_LIMITED} STRAIGHT_JOIN t.task_id, t.handler, t.state, t.created_at, a.name
    FROM {tasks} AS t FORCE INDEX (ix_tasks_key) JOIN {applications} AS a USING (application_id)
    WHERE t.operation_key = %s ORDER BY t.created_at DESC LIMIT %s
    """,
    ("key", "count"),
)
"""The tasks with an operation key, newest first."""

APPLICATIONS: Final = Statement(
    f"""
    SELECT a.application_id, a.name FROM {applications} AS a JOIN LATERAL (
        SELECT 1 FROM {tasks} FORCE INDEX (ix_tasks_listed)
        WHERE queue_id = %s AND application_id = a.application_id LIMIT 1
    ) AS found
    """,
    ("queue_id",),
)
"""The applications that have tasks in a queue."""

# Not a join with applications or states: MySQL only starts at the position if the columns before it are constants.
TASKS: Final = Statement(
    " UNION ALL ".join(
        f"""(
        SELECT {"" if number else _LIMITED} task_id, handler, state, updated_at, attempt_count
        FROM {tasks} FORCE INDEX (ix_tasks_listed)
        WHERE queue_id = %s AND application_id = %s AND state = '{state}' AND '{state}' IN (%s)
            AND (updated_at < %s OR (updated_at = %s AND task_id < %s))
        ORDER BY queue_id DESC, application_id DESC, state DESC, updated_at DESC, task_id DESC LIMIT %s
        )"""
        for number, state in enumerate(TaskState)
    ),
    ("queue_id", "application_id", "states", "at", "at", "task_id", "count") * len(TaskState),
)
"""For each of some states, an application's tasks in a queue that changed last before a position."""

APPLICATION: Final = Statement(f"SELECT name FROM {applications} WHERE application_id = %s", ("id",))

SCHEDULES: Final = Statement(
    f"""
    SELECT {_LIMITED} s.queue_id, s.name, s.next_at, s.due_at IS NULL, s.last_error, t.task_id, t.state, t.updated_at
    FROM (
        SELECT queue_id, name, next_at, due_at, last_error, last_task_id FROM {schedules} FORCE INDEX (ix_schedules_due)
        ORDER BY due_at LIMIT 1000
    ) AS s LEFT JOIN {tasks} AS t FORCE INDEX (PRIMARY) ON t.task_id = s.last_task_id
    ORDER BY s.last_error IS NULL, (t.state IN ('FAILED', 'NEEDS_REVIEW')) IS NOT TRUE, s.due_at IS NULL, s.next_at
    LIMIT {SCHEDULES_MOST + 1}
    """
)
"""Schedules of all queues with their last task: first those with a failure, then the next ones, then paused ones."""

QUEUE: Final = Statement(
    f"""
    SELECT {_QUEUE}, q.paused, q.concurrency_limit, q.start_limit, q.start_window_ms, q.retention_days, q.paused_names
    FROM {queues} AS q JOIN {namespaces} AS n USING (namespace_id) WHERE q.queue_id = %s
    """,
    ("id",),
)

TASK: Final = Statement(
    f"""
    SELECT t.queue_id, {_QUEUE}, a.name, t.handler, t.handler_version, t.state, t.version, t.attempt_count,
        t.retry_max_attempts, t.recovery_safety, t.effect_uncertain, t.created_at, t.updated_at,
        t.available_at, t.deadline_at, t.cancel_requested_at, t.retry_of, OCTET_LENGTH(t.payload),
        OCTET_LENGTH(t.result), UTC_TIMESTAMP(6), t.operation_key, t.labels, t.payload_version, t.application_id
    FROM {tasks} AS t JOIN {queues} AS q USING (queue_id) JOIN {namespaces} AS n ON n.namespace_id = q.namespace_id
        JOIN {applications} AS a ON a.application_id = t.application_id
    WHERE t.task_id = %s
    """,
    ("id",),
)

DOCUMENTS: Final = Statement(f"SELECT payload, result FROM {tasks} WHERE task_id = %s", ("id",))
"""The payload and the result of a task. Only read them if somebody has asked for them."""

ATTEMPTS: Final = Statement(
    f"""
    SELECT epoch, state, instance_id, leased_at, lease_until, started_at, ended_at, outcome, decision,
        next_available_at, (SELECT COUNT(*) FROM {evidence} AS e WHERE e.attempt_id = {attempts}.attempt_id),
        error_code, (SELECT name FROM {worker_instances} AS w WHERE w.instance_id = {attempts}.instance_id)
    FROM {attempts} WHERE task_id = %s ORDER BY epoch DESC LIMIT {ATTEMPTS_MOST}
    """,
    ("id",),
)
"""The last attempts of a task, newest first, each with the number of reports that came too late, and its worker."""

CHANGES: Final = Statement(
    f"SELECT at, action, actor, details FROM {audit} WHERE object_id = %s ORDER BY audit_no DESC LIMIT 20", ("id",)
)
"""What people and nodes have changed about an object."""

DELIVERIES_OF_TASK: Final = Statement(
    f"""
    SELECT d.subscription_id, a.name, {RECEIVER}, e.event_type, {_STATE}, d.attempts, d.attempt_budget, d.updated_at,
        IF(d.phase IS NULL, NULL, d.cause), d.delivery_id
    FROM {events} AS e JOIN {subscriptions} AS s ON s.queue_id = e.queue_id
        JOIN {deliveries} AS d ON d.subscription_id = s.subscription_id AND d.event_id = e.event_id
        JOIN {applications} AS a ON a.application_id = s.application_id
    WHERE e.task_id = %s ORDER BY e.task_version DESC LIMIT {DELIVERIES_MOST}
    """,
    ("id",),
)
"""Who got the events of a task, newest first."""

SUBSCRIPTION: Final = Statement(
    f"""
    SELECT s.queue_id, {_QUEUE}, a.name, s.event_types, s.enabled, s.window_size, s.attempt_budget, s.created_at,
        {RECEIVER}, NOT ({OPEN})
    FROM {subscriptions} AS s JOIN {queues} AS q USING (queue_id)
        JOIN {namespaces} AS n ON n.namespace_id = q.namespace_id
        JOIN {applications} AS a ON a.application_id = s.application_id
    WHERE s.subscription_id = %s
    """,
    ("id",),
)


def _deliveries(first: Phase, last: Phase) -> Statement:
    return Statement(
        f"""
        SELECT {_STATE}, e.task_id, e.event_type, d.attempts, d.attempt_budget, d.lease_until, d.updated_at, d.cause
        FROM (
            SELECT delivery_no FROM {deliveries} FORCE INDEX (ix_deliveries_phase)
            WHERE subscription_id = %s AND phase BETWEEN {first} AND {last}
            ORDER BY phase, delivery_no LIMIT {DELIVERIES_MOST}
        ) AS found JOIN {deliveries} AS d USING (delivery_no) JOIN {events} AS e USING (event_id)
        ORDER BY d.phase, d.delivery_no
        """,
        ("id",),
    )


STUCK: Final = _deliveries(Phase.EXPIRED, Phase.TRIED)
"""The deliveries in a subscription's window: those without attempts left first, then those that consumers have, then
those that were sent before and wait for the next time."""

RETRIES: Final = _deliveries(Phase.DELAYED, Phase.DUE)
"""The deliveries that were released with a delay: those that are not due yet, then the others."""

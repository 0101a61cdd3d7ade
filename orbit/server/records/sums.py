"""The SQL for the sums of ended tasks, which `services.sums` adds up and the overview shows."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final

from orbit.mysql.statement import Statement
from orbit.server.records.hints import no_skip_scan
from orbit.server.records.tables import applications, attempts, queues, sum_watermarks, task_sums, tasks

PERIODS: Final = {"hour": (300, 12), "day": (3_600, 24)}
"""The length in seconds and the number of the periods that make up the last hour, and the last day."""
HANDLERS: Final = 25
"""The overview shows so many handlers."""
BEGUN: Final = "begun"
FINISHED: Final = "finished"
"""The watermarks of whole passes. All others are named after a stream."""


def first_period(window: str, until: datetime) -> datetime:
    """Return when the last "hour" or "day" begins, if `until` is in its last period."""
    length_s, count = PERIODS[window]
    into_s = (until.minute * 60 + until.second) % length_s
    return until.replace(microsecond=0) - timedelta(seconds=into_s + length_s * (count - 1))


# Not a GROUP BY: with old statistics, MySQL would read the whole index for it.
_OF_PAIR: Final = f"""
    FROM {tasks} FORCE INDEX (ix_tasks_listed) WHERE queue_id = q.queue_id AND application_id = a.application_id
"""
_NEWEST: Final = " UNION ALL ".join(
    f"(SELECT {no_skip_scan(tasks)} state, updated_at {_OF_PAIR} AND state = '{state}'"
    " ORDER BY queue_id DESC, application_id DESC, state DESC, updated_at DESC LIMIT 1)"
    for state in ("SUCCEEDED", "FAILED", "CANCELLED", "NEEDS_REVIEW")
)
STREAMS: Final = Statement(
    f"""
    SELECT /*+ MAX_EXECUTION_TIME(2000) */ STRAIGHT_JOIN
        q.queue_id, a.application_id, newest.state, newest.updated_at, w.counted_until
    FROM {queues} AS q JOIN {applications} AS a JOIN LATERAL (SELECT 1 {_OF_PAIR} LIMIT 1) AS found
        JOIN LATERAL ({_NEWEST}) AS newest
        LEFT JOIN {sum_watermarks} AS w ON w.name = CONCAT_WS(' ', q.queue_id, a.application_id, newest.state)
    """
)
"""A stream is an application's tasks in one queue and state, which the index has in the order of time. This lists those
of ended tasks, with the time of their newest task and their watermark."""

WATERMARK: Final = Statement(f"SELECT counted_until FROM {sum_watermarks} WHERE name = %s", ("name",))
ADVANCE: Final = Statement(
    f"INSERT INTO {sum_watermarks} (name, counted_until) VALUES (%s, %s) AS new"
    f" ON DUPLICATE KEY UPDATE counted_until = GREATEST({sum_watermarks}.counted_until, new.counted_until)",
    ("name", "until"),
)
"""Lock a watermark, and move it forward if it is earlier."""

_RANGE: Final = f"""
    FROM {tasks} FORCE INDEX (ix_tasks_listed)
    WHERE queue_id = %s AND application_id = %s AND state = %s AND updated_at >= %s AND updated_at < %s
"""
_RANGE_NAMES: Final = ("queue_id", "application_id", "state", "since", "until")
STEP_END: Final = Statement(
    f"SELECT updated_at + INTERVAL 1 MICROSECOND {_RANGE}"
    " ORDER BY queue_id, application_id, state, updated_at LIMIT %s, 1",
    (*_RANGE_NAMES, "step"),
)
"""Where a step ends if more than `step` tasks are left. Tasks with the same time stay together."""

# A retry moves `available_at`, but not the deadline, so the deadline tells when the task was first due. In OceanBase,
# an INTERVAL of microseconds overflows after 35 minutes.
ADD: Final = Statement(
    f"""
    INSERT INTO {task_sums}
        (period_s, begins_at, queue_id, handler, state, ended, started, waited_ms, waited_max_ms, ran_ms, ran_max_ms)
    SELECT * FROM (
        SELECT p.length_s, DATE(t.updated_at) + INTERVAL
                (HOUR(t.updated_at) * 3600 + MINUTE(t.updated_at) * 60) DIV p.length_s * p.length_s SECOND AS period,
            t.queue_id, t.handler, t.state, COUNT(*) AS tasks, COUNT(a.waited) AS starts,
            COALESCE(SUM(a.waited), 0) AS waited, COALESCE(MAX(a.waited), 0) AS waited_max,
            COALESCE(SUM(a.ran), 0) AS ran, COALESCE(MAX(a.ran), 0) AS ran_max
        FROM (
            SELECT task_id, queue_id, handler, state, updated_at,
                GREATEST(created_at, deadline_at - INTERVAL task_timeout_ms / 1000 SECOND) AS due_at {_RANGE}
        ) AS t JOIN LATERAL (
            SELECT MIN(GREATEST(0, TIMESTAMPDIFF(MICROSECOND, t.due_at, started_at))) DIV 1000 AS waited,
                SUM(TIMESTAMPDIFF(MICROSECOND, started_at, ended_at)) DIV 1000 AS ran
            FROM {attempts} FORCE INDEX (uq_attempts_epoch) WHERE task_id = t.task_id
        ) AS a STRAIGHT_JOIN (VALUES {", ".join(f"ROW({seconds})" for seconds, _ in PERIODS.values())}) AS p (length_s)
        GROUP BY p.length_s, period, t.queue_id, t.handler, t.state
    ) AS new
    ON DUPLICATE KEY UPDATE ended = ended + tasks, started = started + starts,
        waited_ms = waited_ms + waited, waited_max_ms = GREATEST(waited_max_ms, waited_max),
        ran_ms = ran_ms + ran, ran_max_ms = GREATEST(ran_max_ms, ran_max)
    """,
    _RANGE_NAMES,
)
"""Add a part of a stream to the sums. In READ COMMITTED, this locks no task and no attempt."""

FORGET: Final = Statement(
    f"DELETE FROM {task_sums} WHERE period_s = %s AND begins_at < %s LIMIT %s", ("period_s", "before", "step")
)

_IN_DAY: Final = f"period_s = {PERIODS['day'][0]} AND begins_at >= %s"
SHOWN: Final = Statement(
    f"""
    SELECT /*+ MAX_EXECUTION_TIME(2000) */ top.handlers, queue_id, handler, period_s, begins_at, state, ended, started,
        waited_ms, waited_max_ms, ran_ms, ran_max_ms
    FROM (
        SELECT queue_id, handler, COUNT(*) OVER () AS handlers, SUM(ended) AS tasks,
            SUM(IF(state IN ('FAILED', 'NEEDS_REVIEW'), ended, 0)) AS bad
        FROM {task_sums} WHERE {_IN_DAY} GROUP BY queue_id, handler
        ORDER BY bad DESC, tasks DESC, handler, queue_id LIMIT {HANDLERS}
    ) AS top JOIN {task_sums} USING (queue_id, handler)
    WHERE ({_IN_DAY}) OR (period_s = {PERIODS["hour"][0]} AND begins_at >= %s)
    ORDER BY bad DESC, tasks DESC, handler, queue_id
    """,
    ("day", "day", "hour"),
)
"""The sums of the handlers with most failures and then most tasks. Each row begins with the number of all handlers."""

"""The SQL that tells people about workers: which ones have a session, and which one has had a task."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.statement import Statement
from orbit.server.records.tables import attempts, tasks, worker_instances

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction

WORKERS_MOST: Final = 1000
TASKS_MOST: Final = 100

_HELD: Final = "held.instance_id = worker.instance_id AND held.state IN ('LEASED', 'RUNNING')"
_DESCRIBED: Final = ("name", "host", "pid", "queue_names", "key_ids")
COLUMNS: Final = ("instance_id", *_DESCRIBED, "capacity", "draining", "started_at", "seen_at")
WITH_SESSION: Final = Statement(
    f"""
    SELECT instance_id, {", ".join(_DESCRIBED)}, capacity_max, drain, created_at, updated_at
      FROM {worker_instances} AS worker FORCE INDEX (ix_worker_instances_session)
     WHERE queue_id = %s AND session_until > UTC_TIMESTAMP(6)
       AND (NOT drain OR EXISTS (SELECT 1 FROM {attempts} AS held FORCE INDEX (ix_attempts_instance) WHERE {_HELD}))
     ORDER BY session_until DESC
     LIMIT {WORKERS_MOST}
    """,
    ("queue_id",),
)
"""A worker that drains and holds nothing will never work again. So it needs no message to say that it has stopped."""
HELD_TASKS: Final = Statement(
    f"""
    SELECT STRAIGHT_JOIN worker.instance_id, task.task_id
      FROM {worker_instances} AS worker
      CROSS JOIN LATERAL (
           SELECT held.task_id FROM {attempts} AS held FORCE INDEX (ix_attempts_instance) WHERE {_HELD}
            LIMIT {TASKS_MOST}) AS own
      JOIN {tasks} AS task FORCE INDEX (PRIMARY) ON task.task_id = own.task_id
     WHERE worker.instance_id IN (%s) AND task.application_id = %s
    """,
    ("instance_ids", "application_id"),
)
_OF_LAST_ATTEMPTS: Final = Statement(
    f"""
    SELECT STRAIGHT_JOIN task.task_id, (SELECT name FROM {worker_instances} WHERE instance_id = attempt.instance_id)
      FROM {tasks} AS task FORCE INDEX (PRIMARY)
      JOIN {attempts} AS attempt FORCE INDEX (uq_attempts_epoch)
        ON attempt.task_id = task.task_id AND attempt.epoch = task.attempt_count
     WHERE task.task_id IN (%s)
    """,
    ("task_ids",),
)


async def names_by_task(tx: Transaction, task_ids: Sequence[str]) -> dict[str, str | None]:
    """Return the name of the worker of each task's last attempt, or None if it has no name. Safe to cancel."""
    return dict(await tx.fetch(_OF_LAST_ATTEMPTS, {"task_ids": task_ids})) if task_ids else {}

"""The SQL for reservations of concurrency keys, which `decide.reservation` explains.

A reservation is a row of its own beside the key's permit, so writing it never locks the permit. Its `attempt_id` has
the id of the waiting task.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.statement import Statement
from orbit.server.decide.backlog import Candidate
from orbit.server.decide.dispatch import rank_of
from orbit.server.decide.reservation import Reservation
from orbit.server.records.tables import concurrency_permits, tasks

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from orbit.mysql.transaction import BoundStatement

_PERMITS_AND_RESERVATIONS: Final = Statement(
    f"""
    SELECT permit.concurrency_key, permit.updated_at, UTC_TIMESTAMP(6), task.task_id, task.priority, task.available_at
      FROM {concurrency_permits} AS permit FORCE INDEX (PRIMARY)
      LEFT JOIN {tasks} AS task FORCE INDEX (PRIMARY)
        ON task.task_id = permit.attempt_id AND task.state = 'WAITING'
       AND task.available_at <= UTC_TIMESTAMP(6) AND task.start_before > UTC_TIMESTAMP(6)
     WHERE permit.queue_id = %s AND permit.concurrency_key IN (%s)
    """,
    ("queue_id", "keys"),
)
_RESERVE: Final = Statement(
    f"INSERT INTO {concurrency_permits} (queue_id, concurrency_key, attempt_id, token, updated_at)"
    " VALUES (%s, %s, %s, 0, UTC_TIMESTAMP(6)) ON DUPLICATE KEY UPDATE attempt_id = %s, updated_at = UTC_TIMESTAMP(6)",
    ("queue_id", "key", "task_id", "task_id"),
)


def row_key(key: str) -> str:
    """Return the key of a reservation's row. No task's key has a blank, and a digest always fits into the column."""
    return f" next {hashlib.sha256(key.encode()).hexdigest()}"


def read(queue_id: str, keys: Collection[str]) -> BoundStatement:
    """Return the query for the permits and reservations of these keys. It locks nothing."""
    return _PERMITS_AND_RESERVATIONS, {"queue_id": queue_id, "keys": [*keys, *map(row_key, keys)]}


def with_permit(keys: Collection[str], rows: Sequence[tuple[Any, ...]]) -> set[str]:
    """Return the keys that have a permit, free or not, in the answer to `read`."""
    return {key for key, *_ in rows}.intersection(keys)


def by_key(keys: Collection[str], rows: Sequence[tuple[Any, ...]]) -> dict[str, Reservation]:
    """Return the reservations in the answer to `read`."""
    reserved_keys = {row_key(key): key for key in keys}
    reservations = {}
    for name, written_at, now, task_id, priority, available_at in rows:
        if name in reserved_keys:
            task = Candidate(rank_of(priority, available_at, now), available_at, task_id) if task_id else None
            # A clock that was set back must not make a reservation last until it has caught up.
            reservations[reserved_keys[name]] = Reservation(task, abs((now - written_at).total_seconds()))
    return reservations


def write(queue_id: str, key: str, task_id: str) -> BoundStatement:
    """Return the statement that reserves a key for a task, or renews this."""
    return _RESERVE, {"queue_id": queue_id, "key": row_key(key), "task_id": task_id}

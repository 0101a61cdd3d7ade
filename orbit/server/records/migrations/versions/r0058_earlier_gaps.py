"""Record the results from before each subscription that a release up to 0.13.0 has created, so they are reported."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import Any

from alembic import op

from orbit.server.records.layout import table_name

revision = "0058"
down_revision = "0057"

_STATES = {
    "task.succeeded": "SUCCEEDED",
    "task.failed": "FAILED",
    "task.cancelled": "CANCELLED",
    "task.needs_review": "NEEDS_REVIEW",
}
_SUBSCRIPTIONS = (
    f"SELECT subscription_id, queue_id, application_id, event_types, created_at FROM {table_name('subscriptions')}"
)
_OLDEST = (
    f"SELECT updated_at FROM {table_name('tasks')} FORCE INDEX (ix_tasks_listed)"
    " WHERE queue_id = %s AND application_id = %s AND state = %s AND updated_at < %s"
    " ORDER BY queue_id, application_id, state, updated_at LIMIT 1"
)
_ADD_GAP = (
    f"INSERT INTO {table_name('subscription_gaps')} (subscription_id, number, kind, missed_since, missed_until)"
    " VALUES (%s, 0, 'EARLIER', %s, %s) ON DUPLICATE KEY UPDATE number = number"
)


def upgrade() -> None:
    """A gap that is recorded already stays as it is, also if it has ended."""
    for subscription_id, queue_id, application_id, event_types, created_at in _run(_SUBSCRIPTIONS).all():
        states = [_STATES[event_type] for event_type in event_types.split() if event_type in _STATES]
        times = [at for state in states for (at,) in _run(_OLDEST, (queue_id, application_id, state, created_at))]
        if times:
            _run(_ADD_GAP, (subscription_id, min(times), created_at))
        _run("COMMIT")


def _run(statement: str, values: tuple[Any, ...] | None = None) -> Any:
    return op.get_bind().exec_driver_sql(statement, values)

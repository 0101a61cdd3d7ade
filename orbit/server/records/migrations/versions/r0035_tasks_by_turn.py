"""Find tasks with a concurrency key that are due."""

from __future__ import annotations

from alembic import op

from orbit.server.records.migrations.present import has_index

revision = "0035"
down_revision = "0034"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_index("tasks", "ix_tasks_turn"):
        op.execute(
            "ALTER TABLE tasks ADD INDEX ix_tasks_turn (queue_id, handler, handler_version, payload_version, key_turn)"
        )

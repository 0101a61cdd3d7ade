"""Find tasks by their operation key."""

from __future__ import annotations

from alembic import op

from orbit.server.records.migrations.present import has_index

revision = "0030"
down_revision = "0029"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_index("tasks", "ix_tasks_key"):
        op.execute("ALTER TABLE tasks ADD INDEX ix_tasks_key (operation_key)")

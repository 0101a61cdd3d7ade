"""Let a task have its producer's operation key and labels."""

from __future__ import annotations

from alembic import op

from orbit.server.records.migrations.present import has_column

revision = "0029"
down_revision = "0028"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column("tasks", "operation_key"):
        op.execute("""
            ALTER TABLE tasks
                ADD COLUMN operation_key VARCHAR(128) AFTER trace_context,
                ADD COLUMN labels MEDIUMTEXT AFTER operation_key
        """)

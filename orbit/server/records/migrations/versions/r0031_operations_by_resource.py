"""Find the operation key of a task that an older node has written."""

from __future__ import annotations

from alembic import op

from orbit.server.records.migrations.present import has_index

revision = "0031"
down_revision = "0030"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_index("operations", "ix_operations_resource"):
        op.execute("ALTER TABLE operations ADD INDEX ix_operations_resource (resource_id)")

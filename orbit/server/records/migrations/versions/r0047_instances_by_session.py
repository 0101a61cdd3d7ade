"""Find the workers that have a session, without reading those that have ended."""

from __future__ import annotations

from alembic import op

from orbit.server.records.layout import table_name
from orbit.server.records.migrations.present import has_index

revision = "0047"
down_revision = "0046"


def upgrade() -> None:
    """Run the one statement of this revision."""
    table = table_name("worker_instances")
    if not has_index(table, "ix_worker_instances_session"):
        op.execute(f"CREATE INDEX ix_worker_instances_session ON {table} (queue_id, session_until)")

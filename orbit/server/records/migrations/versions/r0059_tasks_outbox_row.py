"""Let a task name the row of an outbox that has made it. MySQL adds the column without touching the rows."""

from __future__ import annotations

from alembic import op

from orbit.server.records.layout import table_name
from orbit.server.records.migrations.present import has_column

revision = "0059"
down_revision = "0058"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column(table_name("tasks"), "outbox_row"):
        op.execute(f"ALTER TABLE {table_name('tasks')} ADD COLUMN outbox_row VARCHAR(128) NULL")

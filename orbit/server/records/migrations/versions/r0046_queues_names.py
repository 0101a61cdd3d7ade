"""Store the application's queue names, and which of them are paused."""

from __future__ import annotations

from alembic import op

from orbit.server.records.layout import table_name
from orbit.server.records.migrations.present import has_column

revision = "0046"
down_revision = "0045"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column(table_name("queues"), "paused_names"):
        op.execute(f"""
            ALTER TABLE {table_name("queues")}
                ADD COLUMN paused_names MEDIUMTEXT NULL,
                ADD COLUMN kinds_by_name MEDIUMTEXT NULL
        """)

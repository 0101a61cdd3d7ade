"""Store whether a delivery is held, missed or discarded. MySQL adds the columns without touching the rows."""

from __future__ import annotations

from alembic import op

from orbit.server.records.layout import table_name
from orbit.server.records.migrations.present import has_column

revision = "0049"
down_revision = "0048"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column(table_name("deliveries"), "held_epoch"):
        op.execute(f"""
            ALTER TABLE {table_name("deliveries")}
                ADD COLUMN held_epoch BIGINT UNSIGNED NULL,
                ADD COLUMN missed_at DATETIME(6) NULL,
                ADD COLUMN discarded_at DATETIME(6) NULL,
                ADD COLUMN discard_reported TINYINT(1) NOT NULL DEFAULT 0
        """)

"""Store when a subscription was closed, and what it needs to be reopened."""

from __future__ import annotations

from alembic import op

from orbit.server.records.layout import table_name
from orbit.server.records.migrations.present import has_column

revision = "0050"
down_revision = "0049"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column(table_name("subscriptions"), "closed_at"):
        op.execute(f"""
            ALTER TABLE {table_name("subscriptions")}
                ADD COLUMN closed_at DATETIME(6) NULL,
                ADD COLUMN closed_key VARCHAR(128) NULL,
                ADD COLUMN unfinished_since DATETIME(6) NULL
        """)

"""Note with a delivery why a consumer has asked for it to come again later."""

from __future__ import annotations

from alembic import op

from orbit.server.records.migrations.present import has_column

revision = "0037"
down_revision = "0036"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column("deliveries", "cause"):
        op.execute("ALTER TABLE deliveries ADD COLUMN cause VARCHAR(200)")

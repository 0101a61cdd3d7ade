"""Let a claim find its deliveries without reading those that wait for a retry."""

from __future__ import annotations

from alembic import op

from orbit.server.records.migrations.present import has_index

revision = "0039"
down_revision = "0038"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_index("deliveries", "ix_deliveries_phase"):
        op.execute("ALTER TABLE deliveries ADD INDEX ix_deliveries_phase (subscription_id, phase, delivery_no)")

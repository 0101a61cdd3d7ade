"""Remember the receiver to which a subscription is bound."""

from __future__ import annotations

from alembic import op

from orbit.server.records.migrations.present import has_column

revision = "0032"
down_revision = "0031"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column("subscriptions", "binding"):
        op.execute("ALTER TABLE subscriptions ADD COLUMN binding VARCHAR(512) COLLATE ascii_bin NULL")

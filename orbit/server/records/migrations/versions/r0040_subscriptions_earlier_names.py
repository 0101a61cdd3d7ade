"""Remember the names under which a subscription has had a receiver with a handler."""

from __future__ import annotations

from alembic import op

from orbit.server.records.migrations.present import has_column

revision = "0040"
down_revision = "0039"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column("subscriptions", "earlier_names"):
        op.execute("ALTER TABLE subscriptions ADD COLUMN earlier_names TEXT NULL")

"""Find a queue's open subscriptions, without reading the closed ones. Nodes also work without this index."""

from __future__ import annotations

from alembic import op

from orbit.server.records.layout import table_name
from orbit.server.records.migrations.present import has_index

revision = "0048"
down_revision = "0047"


def upgrade() -> None:
    """Run the one statement of this revision."""
    table = table_name("subscriptions")
    if not has_index(table, "ix_subscriptions_open"):
        op.execute(f"CREATE INDEX ix_subscriptions_open ON {table} (queue_id, (SIGN(attempt_budget)))")

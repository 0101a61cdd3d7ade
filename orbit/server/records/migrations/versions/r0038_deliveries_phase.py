"""Tell deliveries that wait for a retry from those that take a place in the window."""

from __future__ import annotations

from alembic import op

from orbit.server.records.migrations.present import has_column

revision = "0038"
down_revision = "0037"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column("deliveries", "phase"):
        op.execute("""
            ALTER TABLE deliveries ADD COLUMN phase TINYINT GENERATED ALWAYS AS (
                CASE state WHEN 'LEASED' THEN IF(spent > 1, 4, 2) WHEN 'PENDING' THEN
                    IF(spent > 1 OR (cause IS NOT NULL AND lease_until IS NULL), 5, IF(attempts > 0, 3, 0))
                WHEN 'EXPIRED' THEN 1 END
            ) VIRTUAL
        """)

"""Declare that every node from this revision on can use the schema, whatever later revisions add."""

from __future__ import annotations

from alembic import op

revision = "0028"
down_revision = "0027"


def upgrade() -> None:
    """Run the one statement of this revision. Repeating it changes nothing."""
    op.execute("ALTER TABLE alembic_version COMMENT 'Orbit, compatible with 0028'")

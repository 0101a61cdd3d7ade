"""Sort waiting tasks with a concurrency key so that delayed ones come last."""

from __future__ import annotations

from alembic import op

from orbit.server.records.migrations.present import has_column

revision = "0034"
down_revision = "0033"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column("tasks", "key_turn"):
        op.execute("""
            ALTER TABLE tasks ADD COLUMN key_turn VARCHAR(144) GENERATED ALWAYS AS (
                IF(state = 'WAITING' AND concurrency_key IS NOT NULL,
                   CONCAT(IF(available_at > updated_at, TO_SECONDS(available_at), 0), ' ', concurrency_key), '~')
            ) VIRTUAL
        """)

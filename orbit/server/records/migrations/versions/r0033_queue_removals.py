"""Create queue_removals."""

from __future__ import annotations

from alembic import op

revision = "0033"
down_revision = "0032"


def upgrade() -> None:
    """Run the one statement of this revision."""
    op.execute("""
        CREATE TABLE IF NOT EXISTS queue_removals (
            queue_id VARCHAR(32) COLLATE ascii_bin NOT NULL,
            removed_until DATETIME(6) NOT NULL,
            PRIMARY KEY (queue_id)
        ) ENGINE = InnoDB, DEFAULT CHARACTER SET = utf8mb4, COLLATE = utf8mb4_0900_bin
    """)

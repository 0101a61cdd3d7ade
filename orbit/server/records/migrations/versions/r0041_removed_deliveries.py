"""Create removed_deliveries."""

from __future__ import annotations

from alembic import op

revision = "0041"
down_revision = "0040"


def upgrade() -> None:
    """Run the one statement of this revision."""
    op.execute("""
        CREATE TABLE IF NOT EXISTS removed_deliveries (
            subscription_id VARCHAR(32) COLLATE ascii_bin NOT NULL,
            acked_at DATETIME(6) NOT NULL,
            event_id VARCHAR(32) COLLATE ascii_bin NOT NULL,
            occurred_at DATETIME(6) NOT NULL,
            PRIMARY KEY (subscription_id, acked_at, event_id)
        ) ENGINE = InnoDB, DEFAULT CHARACTER SET = utf8mb4, COLLATE = utf8mb4_0900_bin
    """)

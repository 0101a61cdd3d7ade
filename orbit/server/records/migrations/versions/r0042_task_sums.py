"""Create task_sums."""

from __future__ import annotations

from alembic import op

revision = "0042"
down_revision = "0041"


def upgrade() -> None:
    """Run the one statement of this revision."""
    op.execute("""
        CREATE TABLE IF NOT EXISTS task_sums (
            period_s INTEGER NOT NULL,
            begins_at DATETIME(6) NOT NULL,
            queue_id VARCHAR(32) COLLATE ascii_bin NOT NULL,
            handler VARCHAR(128) NOT NULL,
            state VARCHAR(16) COLLATE ascii_bin NOT NULL,
            ended BIGINT NOT NULL,
            started BIGINT NOT NULL,
            waited_ms BIGINT NOT NULL,
            waited_max_ms BIGINT NOT NULL,
            ran_ms BIGINT NOT NULL,
            ran_max_ms BIGINT NOT NULL,
            PRIMARY KEY (period_s, begins_at, queue_id, handler, state)
        ) ENGINE = InnoDB, DEFAULT CHARACTER SET = utf8mb4, COLLATE = utf8mb4_0900_bin
    """)

"""Create sum_watermarks."""

from __future__ import annotations

from alembic import op

revision = "0043"
down_revision = "0042"


def upgrade() -> None:
    """Run the one statement of this revision."""
    op.execute("""
        CREATE TABLE IF NOT EXISTS sum_watermarks (
            name VARCHAR(96) COLLATE ascii_bin NOT NULL,
            counted_until DATETIME(6) NOT NULL,
            PRIMARY KEY (name)
        ) ENGINE = InnoDB, DEFAULT CHARACTER SET = utf8mb4, COLLATE = utf8mb4_0900_bin
    """)

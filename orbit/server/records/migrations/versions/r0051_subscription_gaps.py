"""Create subscription_gaps."""

from __future__ import annotations

from alembic import op

from orbit.server.records.layout import table_name
from orbit.server.records.migrations.present import collation

revision = "0051"
down_revision = "0050"


def upgrade() -> None:
    """Run the one statement of this revision."""
    ascii_bin = collation("ascii_bin")
    op.execute(f"""
        CREATE TABLE IF NOT EXISTS {table_name("subscription_gaps")} (
            subscription_id VARCHAR(32) COLLATE {ascii_bin} NOT NULL,
            number BIGINT UNSIGNED NOT NULL,
            kind VARCHAR(16) COLLATE {ascii_bin} NOT NULL,
            missed_since DATETIME(6) NOT NULL,
            missed_until DATETIME(6) NOT NULL,
            closed_id VARCHAR(32) COLLATE {ascii_bin},
            ended_at DATETIME(6),
            ending VARCHAR(16) COLLATE {ascii_bin},
            PRIMARY KEY (subscription_id, number)
        ) ENGINE = InnoDB, DEFAULT CHARACTER SET = utf8mb4, COLLATE = {collation("utf8mb4_0900_bin")}
    """)

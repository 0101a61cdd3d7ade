"""Create kept_keys."""

from __future__ import annotations

from alembic import op

from orbit.server.records.layout import table_name
from orbit.server.records.migrations.present import collation

revision = "0055"
down_revision = "0054"


def upgrade() -> None:
    """Run the one statement of this revision."""
    ascii_bin = collation("ascii_bin")
    op.execute(f"""
        CREATE TABLE IF NOT EXISTS {table_name("kept_keys")} (
            key_digest VARCHAR(32) COLLATE {ascii_bin} NOT NULL,
            payload_digest VARCHAR(16) COLLATE {ascii_bin} NOT NULL,
            queue_id VARCHAR(32) COLLATE {ascii_bin} NOT NULL,
            task_id VARCHAR(32) COLLATE {ascii_bin} NOT NULL,
            succeeded BOOL NOT NULL,
            submitted_at DATETIME(6) NOT NULL,
            first_submitted_at DATETIME(6) NULL,
            PRIMARY KEY (key_digest)
        ) ENGINE = InnoDB, DEFAULT CHARACTER SET = utf8mb4, COLLATE = {collation("utf8mb4_0900_bin")}
    """)

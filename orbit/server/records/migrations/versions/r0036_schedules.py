"""Create schedules."""

from __future__ import annotations

from alembic import op

revision = "0036"
down_revision = "0035"


def upgrade() -> None:
    """Run the one statement of this revision."""
    op.execute("""
        CREATE TABLE IF NOT EXISTS schedules (
            schedule_id VARCHAR(32) COLLATE ascii_bin NOT NULL,
            namespace_id VARCHAR(32) COLLATE ascii_bin NOT NULL,
            application_id VARCHAR(32) COLLATE ascii_bin NOT NULL,
            queue_id VARCHAR(32) COLLATE ascii_bin NOT NULL,
            name VARCHAR(64) NOT NULL,
            cron VARCHAR(256),
            zone VARCHAR(64),
            every_ms BIGINT,
            catch_up VARCHAR(16) NOT NULL,
            catch_up_limit INTEGER NOT NULL,
            overlap VARCHAR(16) NOT NULL,
            handler VARCHAR(128) NOT NULL,
            template MEDIUMTEXT NOT NULL,
            template_bytes INTEGER NOT NULL,
            template_sha256 VARCHAR(64) COLLATE ascii_bin NOT NULL,
            next_at DATETIME(6) NOT NULL,
            due_at DATETIME(6),
            catch_up_until DATETIME(6),
            last_task_id VARCHAR(32) COLLATE ascii_bin,
            last_run_at DATETIME(6),
            last_error VARCHAR(255),
            skipped_missed BIGINT NOT NULL,
            skipped_overlap BIGINT NOT NULL,
            created_at DATETIME(6) NOT NULL,
            updated_at DATETIME(6) NOT NULL,
            PRIMARY KEY (schedule_id),
            CONSTRAINT uq_schedules_name UNIQUE (queue_id, name, application_id),
            INDEX ix_schedules_due (due_at),
            INDEX ix_schedules_failing (last_error)
        ) ENGINE = InnoDB, DEFAULT CHARACTER SET = utf8mb4, COLLATE = utf8mb4_0900_bin
    """)

"""Store how a worker has described itself."""

from __future__ import annotations

from alembic import op

from orbit.server.records.layout import table_name
from orbit.server.records.migrations.present import has_column

revision = "0045"
down_revision = "0044"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_column(table_name("worker_instances"), "name"):
        op.execute(f"""
            ALTER TABLE {table_name("worker_instances")}
                ADD COLUMN name VARCHAR(255) NULL,
                ADD COLUMN host VARCHAR(255) NULL,
                ADD COLUMN pid INT UNSIGNED NULL,
                ADD COLUMN queue_names MEDIUMTEXT NULL,
                ADD COLUMN key_ids MEDIUMTEXT NULL
        """)

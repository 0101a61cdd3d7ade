"""Find tasks by their label `id`, which is Celery's id. Nodes also work without this index."""

from __future__ import annotations

from alembic import op

from orbit.server.records.layout import table_name
from orbit.server.records.migrations.present import has_index

revision = "0044"
down_revision = "0043"


def upgrade() -> None:
    """Run the one statement of this revision."""
    if not has_index(table_name("tasks"), "ix_tasks_label_id"):
        op.execute(f"""
            CREATE INDEX ix_tasks_label_id ON {table_name("tasks")} ((
                CRC32(SUBSTRING_INDEX(SUBSTRING(labels, LOCATE(_utf8mb4'"id":"', labels)), _utf8mb4'"', 4))
            ))
        """)

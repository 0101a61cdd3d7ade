"""Check what already exists, because revisions can run again and MySQL's ALTER TABLE has no IF NOT EXISTS."""

from __future__ import annotations

from alembic import op
from sqlalchemy import text

from orbit.mysql.connection.session import OCEANBASE_COLLATION, READ_VERSION, is_oceanbase


def collation(in_mysql: str) -> str:
    """Return the server's name for a binary collation of MySQL."""
    return OCEANBASE_COLLATION if is_oceanbase(op.get_bind().exec_driver_sql(READ_VERSION).scalar_one()) else in_mysql


def has_column(table: str, column: str) -> bool:
    """Whether a table already has this column."""
    found = op.get_bind().scalar(
        text(
            "SELECT COUNT(*) FROM information_schema.columns"
            " WHERE table_schema = DATABASE() AND table_name = :table AND column_name = :column"
        ),
        {"table": table, "column": column},
    )
    return bool(found)


def has_index(table: str, index: str) -> bool:
    """Whether a table already has this index."""
    found = op.get_bind().scalar(
        text(
            "SELECT COUNT(*) FROM information_schema.statistics"
            " WHERE table_schema = DATABASE() AND table_name = :table AND index_name = :index"
        ),
        {"table": table, "index": index},
    )
    return bool(found)

"""Describe the tables of a database, so that two schemas can be compared."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

# Every ALTER TABLE writes the character sets of a generated column's literals anew, so they are not compared.
SHAPE = {
    "tables": "SELECT table_name, engine, table_collation, row_format, table_comment FROM information_schema.tables"
    " WHERE table_schema = %s AND table_name != 'alembic_version' ORDER BY 1",
    "columns": "SELECT table_name, ordinal_position, column_name, column_type, is_nullable, column_default,"
    " collation_name, extra, REPLACE(REPLACE(generation_expression, '_utf8mb4', ''), '_ascii', ''), column_comment"
    " FROM information_schema.columns"
    " WHERE table_schema = %s AND table_name != 'alembic_version' ORDER BY 1, 2",
    "indexes": "SELECT table_name, index_name, seq_in_index, column_name, non_unique, sub_part, collation, index_type"
    " FROM information_schema.statistics WHERE table_schema = %s AND table_name != 'alembic_version' ORDER BY 1, 2, 3",
    "constraints": "SELECT table_name, constraint_name, constraint_type FROM information_schema.table_constraints"
    " WHERE table_schema = %s AND table_name != 'alembic_version' ORDER BY 1, 2",
}


def ask(mysql: MySQLServer, dsn: DSN, statement: str, *parameters: Any) -> list[tuple[Any, ...]]:
    """Run a statement in the database as its administrator."""
    with admin_cursor(mysql.admin.with_database(dsn.database)) as cursor:
        cursor.execute(statement, parameters or None)
        return list(cursor.fetchall())


def shape(mysql: MySQLServer, dsn: DSN) -> dict[str, list[tuple[Any, ...]]]:
    """Everything that information_schema says about the platform's tables."""
    return {what: ask(mysql, dsn, statement, dsn.database) for what, statement in SHAPE.items()}

"""Create an embedded schema from `tables`, because the revisions up to 0043 only know the names without a prefix.

The schema has no generated column, because MariaDB's mysqldump writes the values of such columns, and MySQL then
refuses to load the application's backup. Each is a plain column instead, whose default is the expression. A CHECK
refuses any UPDATE that leaves it out of date; see `columns.derived_column`.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import inspect
from sqlalchemy.dialects.mysql.base import MySQLDDLCompiler
from sqlalchemy.schema import CreateTable

from orbit.server.records.layout import COMPATIBILITY, VERSION_TABLE
from orbit.server.records.tables import metadata

if TYPE_CHECKING:
    from sqlalchemy import Computed, Connection, Table

REVISION: Final = "0043"
"""The later revisions run too. They find nothing to do, unless an older release has created some of the tables."""

_CREATE_VERSION_TABLE: Final = f"""
    CREATE TABLE IF NOT EXISTS {VERSION_TABLE} (version_num VARCHAR(32) NOT NULL, PRIMARY KEY (version_num))
    ENGINE = InnoDB, DEFAULT CHARACTER SET = utf8mb4, COLLATE = utf8mb4_0900_bin,
    COMMENT = '{COMPATIBILITY}'
"""


class _PlainColumns(MySQLDDLCompiler):
    def visit_computed_column(self, generated: Computed, **_: Any) -> str:
        return f"DEFAULT ({generated.sqltext})"

    def create_table_constraints(self, table: Table, *args: Any, **options: Any) -> str:
        usual = super().create_table_constraints(table, *args, **options)  # type: ignore[no-untyped-call]
        checks = [
            f"CONSTRAINT {check_name(table.name, column.name)} CHECK ({column.name} <=> ({column.computed.sqltext}))"
            for column in table.c
            if column.computed is not None
        ]
        return ", ".join([usual, *checks])


def check_name(table: str, column: str) -> str:
    """Return the name of a derived column's CHECK, which MySQL shows if an UPDATE does not keep the column right."""
    return f"{table}_{column}_is_default"


def taken_names(connection: Connection) -> list[str]:
    """Return the application's own tables and views that have one of Orbit's names.

    `create` begins with the version table. Without that one, no other table is Orbit's.
    """
    inspector = inspect(connection)
    present = {*inspector.get_table_names(), *inspector.get_view_names()}
    return [] if VERSION_TABLE in present else sorted(present & metadata.tables.keys())


def create(connection: Connection) -> None:
    """Create what is missing. The last statement records the revision, so an interruption is safe."""
    connection.exec_driver_sql(_CREATE_VERSION_TABLE)
    for table in metadata.sorted_tables:
        connection.exec_driver_sql(str(_PlainColumns(connection.dialect, CreateTable(table, if_not_exists=True))))
        for index in sorted(table.indexes, key=lambda item: str(item.name)):
            index.create(connection, checkfirst=True)
    connection.exec_driver_sql(f"INSERT INTO {VERSION_TABLE} VALUES ('{REVISION}')")
    connection.commit()

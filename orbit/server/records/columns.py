"""The kinds of columns, and the options, that Orbit's tables share."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import Column, Computed, String, literal_column
from sqlalchemy.dialects.mysql import DATETIME

from orbit.server.records.layout import EMBEDDED

if TYPE_CHECKING:
    from sqlalchemy import Table
    from sqlalchemy.types import TypeEngine

OPTIONS: Final[dict[str, Any]] = {
    "mysql_engine": "InnoDB",
    "mysql_charset": "utf8mb4",
    "mysql_collate": "utf8mb4_0900_bin",
}


def id_column(name: str, *, primary_key: bool = False, nullable: bool = False) -> Column[str]:
    """An identifier."""
    return Column(name, String(32, collation="ascii_bin"), primary_key=primary_key, nullable=nullable)


def digest_column(name: str, *, nullable: bool = False) -> Column[str]:
    """A SHA-256 in hexadecimal digits."""
    return Column(name, String(64, collation="ascii_bin"), nullable=nullable)


def time_key(name: str) -> Column[object]:
    """A time in the primary key."""
    return Column(name, DATETIME(fsp=6), primary_key=True)


def time_column(name: str, *, nullable: bool = False) -> Column[object]:
    """A time in UTC."""
    return Column(name, DATETIME(fsp=6), nullable=nullable)


def trace_column(name: str) -> Column[str]:
    """A `TraceContext.text`."""
    return Column(name, String(568, collation="ascii_bin"), nullable=True)


def derived_column(name: str, type_: TypeEngine[Any], expression: str, *, nullable: bool = True) -> Column[Any]:
    """A column that MySQL calculates from the columns before it.

    In an embedded schema, the expression is only the column's default (see `baseline`), so each UPDATE must assign
    DEFAULT to it, after the other columns. SQLAlchemy and `UpdateRows` do that; raw SQL needs `refresh_derived`.
    """
    onupdate = literal_column("DEFAULT", type_) if EMBEDDED else None
    return Column(name, type_, Computed(expression, persisted=False), nullable=nullable, onupdate=onupdate)


def refresh_derived(table: Table) -> str:
    """Return what must follow the assignments of an UPDATE in raw SQL."""
    return "".join(f", {column.name} = DEFAULT" for column in table.c if column.onupdate is not None)


def label_id_hash(labels: str) -> str:
    """Return the SQL for a checksum of the label `id` in canonical JSON. It is 0 without that label.

    An index has this expression, so it may never change. Unlike a JSON function, it cannot make an INSERT fail, and
    unlike a generated column, such an index survives MariaDB's mysqldump.
    """
    return f"""CRC32(SUBSTRING_INDEX(SUBSTRING({labels}, LOCATE(_utf8mb4'"id":"', {labels})), _utf8mb4'"', 4))"""

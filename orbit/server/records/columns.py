"""The kinds of columns, and the options, that the platform's tables share."""

from __future__ import annotations

from typing import Any, Final

from sqlalchemy import Column, String
from sqlalchemy.dialects.mysql import DATETIME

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

"""Find out whether the MySQL account can use a table, without changing any data.

MySQL checks the privileges even for a statement that matches no row.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.mysql.checks.tables import judge_shape, read_tables
from orbit.mysql.statement import Statement
from receiver.core.records.schema import shapes_of

if TYPE_CHECKING:
    from sqlalchemy import Table

    from orbit.mysql.transaction import Transaction


def select_any(table: str) -> Statement:
    return Statement(f"SELECT 1 FROM {table} LIMIT 1")


def insert_nothing(table: Table) -> Statement:
    columns = ", ".join(f"`{column.name}`" for column in table.c)
    return Statement(f"INSERT INTO {table.name} ({columns}) SELECT {columns} FROM {table.name} WHERE FALSE")


def delete_nothing(table: str) -> Statement:
    return Statement(f"DELETE FROM {table} WHERE FALSE")


async def breaking_differences(transaction: Transaction, table: Table) -> str | None:
    """Return why the table cannot be used with the structure that the account sees, or None."""
    expected = shapes_of(table)
    differences = judge_shape(expected, await read_tables(transaction, expected))
    return "; ".join(map(str, differences.breaking)) or None

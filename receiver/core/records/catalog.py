"""What information_schema says about the receiver's tables: which the account sees, and what it may do with them.

It lists a table only for an account that has a privilege on it, so a missing table and a hidden one look alike. The
privileges that it shows include those of active roles, and of grants on a pattern of databases.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from receiver.core.records.access import sql
from receiver.core.records.schema import metadata

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sqlalchemy import Index

    from orbit.mysql.transaction import Transaction

_OF_OUR_TABLES: Final = "WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME IN ($names)"
_TABLES: Final = sql(f"SELECT TABLE_NAME FROM information_schema.TABLES {_OF_OUR_TABLES}")
_COLUMNS: Final = sql(f"SELECT TABLE_NAME, COLUMN_NAME, PRIVILEGES FROM information_schema.COLUMNS {_OF_OUR_TABLES}")
_INDEXES: Final = sql(f"SELECT DISTINCT TABLE_NAME, INDEX_NAME FROM information_schema.STATISTICS {_OF_OUR_TABLES}")


class VisibleTable(NamedTuple):
    """`privileges` are those that the account has on each of our columns that it sees, such as SELECT."""

    privileges: frozenset[str]
    indexes: frozenset[str]
    columns: frozenset[str]


async def read_visible_tables(transaction: Transaction) -> dict[str, VisibleTable]:
    names = {"names": list(metadata.tables)}
    tables, columns, indexes = await transaction.together((_TABLES, names), (_COLUMNS, names), (_INDEXES, names))
    visible = {}
    for (table,) in tables.rows:
        granted = [
            frozenset(privileges.upper().split(","))
            for of_table, column, privileges in columns.rows
            if of_table == table and column in metadata.tables[table].c
        ]
        visible[table] = VisibleTable(
            privileges=frozenset.intersection(*granted) if granted else frozenset(),
            indexes=frozenset(index for of_table, index in indexes.rows if of_table == table),
            columns=frozenset(column for of_table, column, _ in columns.rows if of_table == table),
        )
    return visible


async def read_readable_tables(transaction: Transaction) -> set[str]:
    """Return the names of our tables that exist, and that the account may read."""
    return {name for name, table in (await read_visible_tables(transaction)).items() if "SELECT" in table.privileges}


def find_missing_indexes(visible: Mapping[str, VisibleTable]) -> list[Index]:
    """Return the indexes that the first form of a table did not have, and that nobody has added. No I/O."""
    return [
        index
        for name, table in sorted(visible.items())
        for index in sorted(metadata.tables[name].indexes, key=lambda index: str(index.name))
        if index.name not in table.indexes
    ]

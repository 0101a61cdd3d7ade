"""Read the columns of the newest revisions so that a node also works before their migration.

A deploy can replace the files under a running worker, whose next node then starts on the old tables.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from sqlalchemy import Column

UNKNOWN_COLUMN: Final = 1054


def column_or_null(column: Column[Any], key: str) -> str:
    """Return SQL for a column of the row whose primary key is the expression `key`, or NULL if the column is missing.

    SQL looks for a name in the enclosing query if the subquery's own table lacks it. So one statement fits both
    schemas, and a running node need not learn of the migration.
    """
    (primary_key,) = column.table.primary_key
    own = f"SELECT {column.name} FROM {column.table} AS migrated WHERE migrated.{primary_key.name} = {key}"
    return f"(SELECT ({own}) FROM (SELECT NULL AS {column.name}) AS unmigrated)"

"""Runs what `execute` and `fetch` are given on a SQLAlchemy connection. A list of dicts acts as each dict in turn."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Any, TypeAlias

from sqlalchemy import UpdateBase

from receiver.handler.values import adapt_parameter, text_clause

if TYPE_CHECKING:
    from sqlalchemy import Connection, CursorResult, Executable

Parameters: TypeAlias = Mapping[str, Any] | Sequence[Mapping[str, Any]]


def execute_statement(connection: Connection, statement: str | Executable, parameters: Parameters) -> int:
    """Run a statement, and return the number of matched or new rows."""
    rows = _adapt_rows(statement, parameters)
    if isinstance(statement, UpdateBase) and any(row.keys() != rows[0].keys() for row in rows):
        # SQLAlchemy takes the columns from the first dict of a list, and ignores further keys of the others.
        # Those that name no column or parameter stay ignored, because they would raise an error in a first dict.
        known = {*statement.table.c.keys(), *statement.compile(connection, column_keys=list(rows[0])).binds, *rows[0]}
        rows = [{name: value for name, value in row.items() if name in known} for row in rows]
        batches = [list(batch) for _, batch in groupby(rows, key=dict.keys)]
    else:
        batches = [rows] if rows else []
    return sum(result.rowcount for result in _run_batches(connection, statement, batches))


def fetch_rows(connection: Connection, statement: str | Executable, parameters: Parameters) -> list[tuple[Any, ...]]:
    # For a whole list, the driver would only keep the rows of the last query.
    results = _run_batches(connection, statement, [[row] for row in _adapt_rows(statement, parameters)])
    return [tuple(row) for result in results if result.returns_rows for row in result]


def _adapt_rows(statement: str | Executable, parameters: Parameters) -> list[dict[str, Any]]:
    rows = [parameters] if isinstance(parameters, Mapping) else parameters
    return [{name: adapt_parameter(statement, name, value) for name, value in row.items()} for row in rows]


def _run_batches(
    connection: Connection, statement: str | Executable, batches: Sequence[Sequence[Mapping[str, Any]]]
) -> list[CursorResult[Any]]:
    """Run a statement for each batch of parameters. Without any, run it once, unless it needs parameters."""
    clause: Any = text_clause(statement) if isinstance(statement, str) else statement
    if batches:
        return [connection.execute(clause, batch) for batch in batches]
    if any(parameter.required for parameter in clause.compile(connection).binds.values()):
        return []  # for an empty list, SQLAlchemy would insert one row of defaults
    return [connection.execute(clause)]

"""Runs what `execute`, `execute_later` and `fetch` are given. A list of dicts acts as each dict in turn."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from sqlalchemy import BindParameter, Insert, UpdateBase
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.sql import visitors

from receiver.core.handler.sql.defaults import fill_defaults
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.handler.sql.queued import OPTION, Queued, no_match
from receiver.core.handler.sql.values import adapt_parameter, text_clause

if TYPE_CHECKING:
    from sqlalchemy import Connection, Executable

Parameters: TypeAlias = Mapping[str, Any] | Sequence[Mapping[str, Any]]

_NO_POSITIONS: Final = 'parameters need names: write :key in the SQL, and pass {"key": value} or a list of such dicts'


def execute_statement(connection: Connection, statement: str | Executable, parameters: Parameters) -> int:
    """Run a statement, and return the number of matched or new rows."""
    batches = _batches(connection, statement, parameters)
    # Filling in defaults can take a query, so it saves nothing for two batches.
    if isinstance(statement, Insert) and len(batches) > 2:
        statement, rows = fill_defaults(connection, statement, [row for batch in batches for row in batch])
        batches = _group_by_keys(rows)
    return sum(connection.execute(_clause(statement), batch).rowcount for batch in batches)


def queue_statement(
    connection: Connection,
    statement: str | Executable,
    parameters: Parameters,
    queued: Queued | None,
    *,
    must_match: bool,
) -> None:
    """Queue a statement on a handler's connection. Any other connection runs it at once."""
    batches = _batches(connection, statement, parameters)
    if must_match:  # a multi-row INSERT would only have one count
        batches = [[row] for batch in batches for row in batch]
    for batch in batches:
        result = connection.execute(_clause(statement), batch, execution_options={OPTION: queued})
        if must_match and result.rowcount == 0:
            raise no_match(result.context.statement)


def fetch_rows(connection: Connection, statement: str | Executable, parameters: Parameters) -> list[tuple[Any, ...]]:
    if not isinstance(parameters, Mapping) and not isinstance(statement, UpdateBase):
        # An empty list then means "no parameters". A query that is skipped would seem to have found nothing.
        parameters = tuple(parameters)
    # For a whole list, the driver would only keep the rows of the last query.
    results = [connection.execute(_clause(statement), row) for row in _adapt_rows(connection, statement, parameters)]
    return [tuple(row) for result in results if result.returns_rows for row in result]


def _clause(statement: str | Executable) -> Executable:
    return text_clause(statement) if isinstance(statement, str) else statement


def _batches(connection: Connection, statement: str | Executable, parameters: Parameters) -> list[list[dict[str, Any]]]:
    """Divide the dicts into lists that SQLAlchemy can take whole."""
    rows = _adapt_rows(connection, statement, parameters)
    if not isinstance(statement, UpdateBase) or all(row.keys() == rows[0].keys() for row in rows):
        return [rows] if rows else []
    # SQLAlchemy takes the columns from the first dict of a list, and ignores further keys of the others.
    # Those that name no column or parameter stay ignored, because they would raise an error in a first dict.
    known = {*statement.table.c.keys(), *statement.compile(connection, column_keys=list(rows[0])).binds, *rows[0]}
    return _group_by_keys([{name: value for name, value in row.items() if name in known} for row in rows])


def _group_by_keys(rows: list[dict[str, Any]]) -> list[list[dict[str, Any]]]:
    return [list(batch) for _, batch in groupby(rows, key=dict.keys)]


def _adapt_rows(connection: Connection, statement: str | Executable, parameters: Parameters) -> list[dict[str, Any]]:
    """Return a dict for each time that the statement must run."""
    rows = [parameters] if isinstance(parameters, Mapping) else list(parameters)
    if not rows and _means_no_parameters(connection, _clause(statement), parameters):
        return [{}]
    if not all(hasattr(row, "items") for row in rows):  # a driver's style, as in ("a", 1) or [("a", 1), ("b", 2)]
        raise NotAllowed(_NO_POSITIONS)
    return [{name: adapt_parameter(statement, name, value) for name, value in row.items()} for row in rows]


def _means_no_parameters(connection: Connection, clause: Any, empty: Parameters) -> bool:
    """Whether an empty sequence says "no parameters", as it does to a driver, instead of "no rows".

    That is so for `()` if the statement needs no values, and for a list if it has no place for any, or says so itself.
    """
    if _lacks_values(clause.compile(connection)):
        return False
    if isinstance(empty, tuple) or getattr(clause, "takes_no_parameters", False):
        return True
    if isinstance(clause, Insert) and clause.select is None and not clause._multi_values:  # noqa: SLF001 - no public way
        return False  # dicts would add their columns to those of `values`
    # A literal value is a parameter too, but has a unique name that no dict can know.
    return all(element.unique for element in visitors.iterate(clause) if isinstance(element, BindParameter))


def _lacks_values(compiled: Any) -> bool:
    if any(parameter.required for parameter in compiled.binds.values()):
        try:
            compiled.construct_params()  # since SQLAlchemy 2.1, a parameter stays `required` after `params()`
        except InvalidRequestError:
            return True
    return False

"""Runs SQL text without a SQLAlchemy connection, whose work for each statement is a third of a call's time.

SQLAlchemy still compiles the text, but only once. A text has no types or defaults, so its values and its rows need
nothing more.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple

from pymysql import Error

from receiver.core.handler.sql.errors import as_sqlalchemy_error
from receiver.core.handler.sql.values import adapt_parameter, text_clause

if TYPE_CHECKING:
    from sqlalchemy import Dialect

    from receiver.core.handler.sql.cursor import Cursor
    from receiver.core.handler.sql.dbapi import GuardedConnection
    from receiver.core.handler.sql.queued import Queued


class PlainText(NamedTuple):
    """A statement in the driver's form. Its methods raise the errors that SQLAlchemy would."""

    sql: str
    values: tuple[object, ...]

    def run(self, dbapi: GuardedConnection) -> Cursor:
        cursor: Cursor = dbapi.cursor()
        try:
            cursor.execute(self.sql, self.values)
        except Error as error:
            raise as_sqlalchemy_error(error, self.sql, self.values) from error
        return cursor

    def queue(self, dbapi: GuardedConnection, queued: Queued) -> None:
        try:
            dbapi.cursor().execute_later(self.sql, self.values, queued)
        except Error as error:  # the driver has refused a value, such as NaN
            raise as_sqlalchemy_error(error, self.sql, self.values) from error


def as_plain_text(dialect: Dialect, statement: object, parameters: object) -> PlainText | None:
    """Return None unless the statement is a text with one complete dict, to leave it to SQLAlchemy."""
    if not isinstance(statement, str) or not isinstance(parameters, Mapping):
        return None
    sql, names = _compile(statement, dialect)
    values = {name: adapt_parameter(statement, name, value) for name, value in parameters.items()}
    if not all(name in values for name in names):
        return None
    return PlainText(sql, tuple(values[name] for name in names))


@lru_cache(maxsize=256)
def _compile(statement: str, dialect: Dialect) -> tuple[str, tuple[str, ...]]:
    compiled: Any = text_clause(statement).compile(dialect=dialect)
    return compiled.string, tuple(compiled.positiontup)

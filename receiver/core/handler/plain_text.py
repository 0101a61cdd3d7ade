"""Queues SQL text without a SQLAlchemy connection, whose work for each statement is a third of a call's time.

SQLAlchemy still compiles the text, but only once. A text has no types or defaults, so its values need nothing more.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from pymysql import Error

from receiver.core.handler.errors import as_sqlalchemy_error
from receiver.core.handler.values import adapt_parameter, text_clause

if TYPE_CHECKING:
    from sqlalchemy import Dialect

    from receiver.core.handler.dbapi import GuardedConnection
    from receiver.core.handler.queued import Queued


def try_to_queue(
    dbapi: GuardedConnection, dialect: Dialect, statement: object, parameters: object, queued: Queued
) -> bool:
    """Queue the statement if it is a text with one complete dict. Otherwise return False, to leave it to SQLAlchemy."""
    if not isinstance(statement, str) or not isinstance(parameters, Mapping):
        return False
    sql, names = _compile(statement, dialect)
    values = {name: adapt_parameter(statement, name, value) for name, value in parameters.items()}
    if not all(name in values for name in names):
        return False
    try:
        dbapi.cursor().execute_later(sql, tuple(values[name] for name in names), queued)
    except Error as error:  # the driver has refused a value, such as NaN
        raise as_sqlalchemy_error(error, sql) from error
    return True


@lru_cache(maxsize=256)
def _compile(statement: str, dialect: Dialect) -> tuple[str, tuple[str, ...]]:
    compiled: Any = text_clause(statement).compile(dialect=dialect)
    return compiled.string, tuple(compiled.positiontup)

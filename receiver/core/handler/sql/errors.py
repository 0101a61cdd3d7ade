"""Make the error of a handler's failed statement both SQLAlchemy's DBAPIError and a StatementFailed.

A handler can catch it as either. Only StatementFailed has `errno`, `kind` and `reason`.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any, Final

from pymysql import Error
from sqlalchemy.exc import DBAPIError

from orbit.mysql.connection.driver import errno_of
from orbit.mysql.errors import Kind, Stage, StatementFailed, classify
from receiver.core.stored_paths import keeps_path

if TYPE_CHECKING:
    from sqlalchemy.engine import ExceptionContext

QUOTED_CHARACTERS: Final = 1000
"""A statement with its values can have megabytes, which no message should repeat."""


def on_error(context: ExceptionContext) -> None:
    """This listens to `handle_error`, so it covers both Core and the ORM."""
    if isinstance(context.sqlalchemy_exception, DBAPIError):
        _make_statement_failed(context.sqlalchemy_exception)


def as_sqlalchemy_error(error: Exception, sql: str, values: tuple[object, ...] | None = None) -> Exception:
    """Return what SQLAlchemy would have raised for a driver's error. Any other exception stays as it is."""
    if not isinstance(error, Error):
        return error
    wrapped: Exception = _make_statement_failed(DBAPIError.instance(sql[:QUOTED_CHARACTERS], values, error, Error))
    return wrapped


def _make_statement_failed(error: Any) -> Any:
    # The object stays the same, because SQLAlchemy and other listeners already have it.
    error.__class__ = _combined_class(error.__class__)
    error.errno = errno_of(error.orig)
    # Without a number, the driver has refused a value, such as NaN.
    error.kind = Kind.DATA if error.errno is None else classify(Stage.WORKING, error.errno)
    error.reason = ""
    return error


@cache
def _combined_class(original: type[DBAPIError]) -> type:
    def reduce(error: DBAPIError) -> tuple[object, ...]:
        # A pickle cannot name this class.
        reduced = original.__reduce__(error)
        assert isinstance(reduced, tuple)
        _, arguments, *state = reduced
        return _restore, (original, arguments), *state

    members = {"__module__": original.__module__, "__reduce__": reduce}
    return type(original.__name__, (original, StatementFailed), members)


@keeps_path
def _restore(original: type[DBAPIError], arguments: tuple[Any, ...]) -> Any:
    """Rebuild a pickled error. Pickles refer to this function by its module and name, so neither may change."""
    return _make_statement_failed(original(*arguments))

"""The error of a handler's failed statement is SQLAlchemy's, and a StatementFailed with `errno`, `kind` and `reason`.

Each of the two was the only one in a release, and handlers that were written for either must catch it.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any

from sqlalchemy.exc import DBAPIError

from orbit.mysql.connection.driver import errno_of
from orbit.mysql.errors import Kind, Stage, StatementFailed, classify

if TYPE_CHECKING:
    from sqlalchemy.engine import ExceptionContext


def on_error(context: ExceptionContext) -> None:
    """The listener of SQLAlchemy's `handle_error`, which every statement of Core and of the ORM passes."""
    if isinstance(context.sqlalchemy_exception, DBAPIError):
        _extend(context.sqlalchemy_exception)


def _extend(error: Any) -> Any:
    # The object stays the same, because SQLAlchemy and other listeners already have it.
    error.__class__ = _both(error.__class__)
    error.errno = errno_of(error.orig)
    # Without a number, the driver has refused a value, such as NaN.
    error.kind = Kind.DATA if error.errno is None else classify(Stage.WORKING, error.errno)
    error.reason = ""
    return error


@cache
def _both(original: type[DBAPIError]) -> type:
    """Return a subclass that logs and tracebacks show as the original. Its message is the original's too."""

    def reduce(error: DBAPIError) -> tuple[object, ...]:
        # A pickle cannot name this class.
        reduced = original.__reduce__(error)
        assert isinstance(reduced, tuple)
        _, arguments, *state = reduced
        return _restore, (original, arguments), *state

    members = {"__module__": original.__module__, "__reduce__": reduce}
    return type(original.__name__, (original, StatementFailed), members)


def _restore(original: type[DBAPIError], arguments: tuple[Any, ...]) -> Any:
    return _extend(original(*arguments))

"""What `once` and `first_time` share to run their statements on the application's connection.

`first_time` must load neither `orbit.mysql` nor a library that its caller does not use, so this module imports neither.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

from receiver.outbox.tenants import qualify_tables

Fetch: TypeAlias = Callable[[str, Mapping[str, Any]], list[Any]]
"""Returns the rows of a query with its values."""


def error_number(error: BaseException | None) -> int:
    """Return MySQL's number in an error of the driver or of Django, or 0 if it has none."""
    arguments = error.args if error is not None else ()
    return arguments[0] if arguments and isinstance(arguments[0], int) else 0


def in_database(sql: str, database: str | None) -> str:
    """Prefix our table names with the configured database, if there is one.

    An application with a database for each tenant switches its connection with `USE`, but our rows must stay in one
    place. A `%` in the name is doubled, because the driver would take it for a placeholder.
    """
    return qualify_tables(sql, database.replace("%", "%%")) if database else sql


def add_django_advice(error: Exception, advice: str | None) -> None:
    """Put advice before MySQL's message in an error of Django, which keeps its class and number."""
    if advice:
        error.args = (error.args[0], f"{advice} ({error.args[1]})")

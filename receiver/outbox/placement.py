"""Apply the rules of `tenants` to our statements, just before a connection of SQLAlchemy executes them.

The configured database is that of ORBIT_RECEIVER_DSN. A process that only sends need not have this variable. Then it is
the one that `schema_translate_map` names for this one statement, or else that of the engine's URL.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.runtime.settings import Environment, SettingsError
from orbit.runtime.variables import VARIABLES
from receiver.core.config.names import DSN_VARIABLE
from receiver.core.handler.current import CURRENT_CALL
from receiver.outbox import tenants

if TYPE_CHECKING:
    from collections.abc import Mapping

VARIABLES_OPTION: Final = "receiver_variables"
"""An execution option with a function that returns the variables, for a sender whose DSN has another source."""

_MAPPED_DATABASE: Final = re.compile(r"(?<=INSERT INTO )(?:`[^`]+`|[\w$]+)\.")


class Place(NamedTuple):
    """`database` is where a statement must go, or None for the connection's current database.

    In that case, `expected` is what the current one must be, or None if any will do.
    """

    database: str | None = None
    expected: str | None = None


def find_place(context: Any) -> Place:
    """Raises SettingsError."""
    shared, mapped = tenants.is_shared(), _mapped_database(context.execution_options)
    # A result function runs on the receiver's own connection, which is always in the workers' database.
    if shared is False or CURRENT_CALL.get() is not None:
        return Place(mapped)
    try:
        variables = context.execution_options.get(VARIABLES_OPTION, lambda: VARIABLES)()
        configured = _database_in(Environment(variables).secret(DSN_VARIABLE))
    except ValueError as error:
        if mapped and mapped != _mapped_database(context.root_connection.get_execution_options()):
            return Place(mapped)
        if shared:
            raise SettingsError(tenants.SHARED_OUTBOX_VARIABLE, f"needs the workers' database: {error}") from None
        configured = context.root_connection.engine.url.database
    if shared:
        return Place(configured)
    if mapped and configured:
        tenants.require_configured(mapped, configured)
    return Place(mapped) if mapped else Place(expected=configured or None)


def qualify(sql: str, place: Place) -> str:
    """Return a statement's text with the database before each of our tables, if it needs that."""
    if place.database is None:
        return sql
    # SQLAlchemy has already applied `schema_translate_map` to a task's INSERT.
    unqualified = _MAPPED_DATABASE.sub("", sql, count=1)
    return tenants.qualify_tables(unqualified, place.database.replace("%", "%%"))


def _mapped_database(options: Mapping[str, Any]) -> str | None:
    return (options.get("schema_translate_map") or {}).get(None)


@lru_cache(1)
def _database_in(dsn: str) -> str | None:
    from orbit.mysql.dsn import DSN

    return DSN.parse(dsn, source=DSN_VARIABLE).database

"""Write a task with the session or connection of `joining`, into the outbox that `receiver.outbox.tenants` chooses."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any

from sqlalchemy import func, null
from sqlalchemy.exc import IntegrityError

from orbit.mysql.dsn import DSN
from orbit.runtime.settings import Environment, SettingsError
from receiver.celery.database import database_variables
from receiver.config.names import DSN_VARIABLE
from receiver.handler.current import CURRENT
from receiver.outbox import tenants
from receiver.outbox.statement import statement_before, statement_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from receiver.records.outbox.inserts import Write


def write(session: Any, row: dict[str, Any] | None, before: Sequence[Write]) -> Any:
    """Execute `before`, and then the INSERT of a row, whose result this returns. Raises what the session raises."""
    shared = tenants.is_shared()
    # A result function cannot leave the receiver's database.
    database = None if shared is False or CURRENT.get() is not None else _configured_database(needed=bool(shared))
    for sql, values in before:
        session.execute(statement_before((tenants.qualified(sql, database) if shared and database else sql, values)))
    if row is None:
        return None
    insert = statement_of(row)
    if database is None:
        return session.execute(insert)
    if shared:
        return session.execute(insert, execution_options={"schema_translate_map": {None: database}})
    checked = func.IF(func.lower(func.database()) == func.lower(database), row["handler"], null())
    try:
        return session.execute(insert.values(handler=checked))
    except IntegrityError as error:
        if error.orig is None or not tenants.is_refused(error.orig):
            raise
    result = session.execute(insert)
    tenants.warn_once(session.execute(statement_before(("SELECT DATABASE()", {}))).scalar(), database)
    return result


def _configured_database(*, needed: bool) -> str | None:
    """A process that only sends with `joining` need not have the workers' DSN, or be allowed to read its file."""
    try:
        return _database_in(Environment(database_variables()).secret(DSN_VARIABLE))
    except ValueError as error:
        if needed:
            raise SettingsError(tenants.VARIABLE, f"needs the workers' database: {error}") from None
        return None


@lru_cache(1)
def _database_in(dsn: str) -> str | None:
    return DSN.parse(dsn, source=DSN_VARIABLE).database

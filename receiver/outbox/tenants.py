"""Helpers for applications with one database for each tenant, whose connections switch with `USE tenant`.

An unqualified `receiver_outbox` is the table in the connection's current database, whose outbox may have no worker.
Whether it has one cannot be known here, so the application says it with RECEIVER_SHARED_OUTBOX:

- With 1, all tasks go into the outbox of the configured database, and senders use `qualify_tables`.
- With 0, each database has its own outbox and worker.
- Without the setting, a write in another database than the configured one is refused. Sharing cannot be the default,
  because a task that expects its tenant's worker would run on the wrong database.
"""

from __future__ import annotations

import os
import re
from functools import lru_cache
from typing import Any, Final

from orbit.error_numbers import NULL_NOT_ALLOWED
from orbit.runtime.settings import Environment, SettingsError, unless_blank

SHARED_OUTBOX_VARIABLE: Final = "RECEIVER_SHARED_OUTBOX"

_BEFORE_TABLE_NAME: Final = re.compile(r"\b(INTO|FROM|JOIN|UPDATE) (?=receiver_)")
_CREATED_AT: Final = re.compile(r"UTC_TIMESTAMP\(6\)", re.IGNORECASE)


def is_shared(setting: object = None) -> bool | None:
    """Whether all databases share the outbox of the configured one, or None if nobody has said. Raises SettingsError.

    The environment variable overrides the `setting` of Django.
    """
    value = (
        Environment(os.environ).optional(SHARED_OUTBOX_VARIABLE)
        if unless_blank(os.environ, SHARED_OUTBOX_VARIABLE)
        else setting
    )
    if value is None:
        return None
    if value not in (False, True, "0", "1"):
        raise SettingsError(SHARED_OUTBOX_VARIABLE, "must be 0 or 1")
    return value in (True, "1")


@lru_cache(256)  # each call of `once` needs the same two statements
def qualify_tables(sql: str, database: str) -> str:
    quoted = database.replace("`", "``")
    return _BEFORE_TABLE_NAME.sub(lambda match: f"{match[1]} `{quoted}`.", sql)


@lru_cache(256)
def only_in(insert: str, database: str) -> str:
    """Return a task's INSERT that fails in any other database, so that the usual case needs no further statement.

    It then gives NULL to the column `created_at`. LOWER is for servers that store the names of databases in lower case.
    """
    is_there = f"LOWER(DATABASE()) = LOWER(_utf8mb4 X'{database.encode().hex()}')"
    return _CREATED_AT.sub(rf"IF({is_there}, \g<0>, NULL)", insert, count=1)


def is_wrong_database_error(error: BaseException) -> bool:
    """Whether MySQL has refused an INSERT from `only_in`."""
    # Reading a text that mysqlclient could not decode kills the process, so the number comes first.
    return error.args[:1] == (NULL_NOT_ALLOWED,) and "'created_at'" in str(error.args[-1])


def require_current(cursor: Any, configured: str) -> None:
    """Raise SettingsError if the cursor's connection is in another database."""
    cursor.execute("SELECT DATABASE()")
    require_configured(cursor.fetchall()[0][0] or "", configured)


def require_configured(database: str, configured: str) -> None:
    if database.lower() != configured.lower():
        raise SettingsError(
            SHARED_OUTBOX_VARIABLE,
            f"is not set, and this would write into the outbox of the database {database!r}, which the workers of"
            f" {configured!r} never read. Set it to 1 to write all tasks into theirs, or to 0 if each database has a"
            " worker of its own",
        ) from None

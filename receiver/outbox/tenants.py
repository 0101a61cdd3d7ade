"""Helpers for applications with one database for each tenant, whose connections switch with `USE tenant`.

An unqualified `receiver_outbox` is the table in the connection's current database, whose outbox may have no worker.
Whether it has one cannot be known here, so the application says it with RECEIVER_SHARED_OUTBOX:

- With 1, all tasks go into the outbox of the configured database, and senders use `qualify_tables`.
- With 0, each database has its own outbox and worker.
- Without the setting, a task goes into the current database, and senders call `warn_once` if that is another one.
"""

from __future__ import annotations

import os
import re
from functools import lru_cache
from logging import getLogger
from typing import Final

from orbit.runtime.settings import Environment, SettingsError, unless_blank

SHARED_OUTBOX_VARIABLE: Final = "RECEIVER_SHARED_OUTBOX"

_BEFORE_TABLE_NAME: Final = re.compile(r"\b(INTO|FROM|JOIN|UPDATE) (?=receiver_)")
_WARNING: Final = (
    "A task was written into the outbox of the database %r, but the configured database is %r, whose workers will never"
    f" run it. Set {SHARED_OUTBOX_VARIABLE} to 1 to write all tasks into that one, or to 0 if each database has a"
    " worker of its own."
)

_standard_log: Final = getLogger("receiver.outbox")  # a web process has the application's logging, not ours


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


def is_wrong_database_error(error: BaseException) -> bool:
    """Whether MySQL has refused a task's INSERT because the connection is not in the configured database.

    A sender can write its INSERT so that the column `handler` is NULL in any other database, which causes error 1048.
    So the usual case needs no second statement to ask for the current database.
    """
    match error.args:
        case (1048, str(message)):
            return "'handler'" in message
    return False


@lru_cache(1024)
def warn_once(current: str, configured: str) -> None:
    """The cache makes this warn once for each pair of databases."""
    _standard_log.warning(_WARNING, current, configured)

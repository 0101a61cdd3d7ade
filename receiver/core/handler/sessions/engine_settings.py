"""Refuses to join an engine whose connections have session settings that a handler lacks.

The receiver takes a handler's settings from its DSN. It cannot know what an engine's `connect_args` or listeners set,
so it asks a connection of that engine.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

from orbit.mysql.connection.application import TAKEN_OVER
from receiver.core.handler.sql.dbapi import own_queries
from receiver.core.orm.binds import connection_of

if TYPE_CHECKING:
    from sqlalchemy import Engine, Pool

    from orbit.mysql.connection.application import Application, Server
    from receiver.core.handler.sessions.joined_call import SharedConnection

# Each driver and each version of SQLAlchemy chooses a collation of its own.
_NAMES: Final = ", ".join(f"'{name}'" for name in TAKEN_OVER if name != "collation_connection")

_agreeing: Final[WeakKeyDictionary[Pool, Application | Server]] = WeakKeyDictionary()


def require_same_settings(engine: Engine, dbapi: SharedConnection, *, may_have_changed: bool) -> None:
    """Raise NotAllowed, or SQLAlchemy's errors. This blocks, or needs a greenlet."""
    if _agreeing.get(engine.pool) == dbapi.application and not may_have_changed:
        return
    with own_queries():
        with connection_of(engine, engine.pool) as connection:
            changed = _read(connection, "SESSION") - _read(connection, "GLOBAL")
        lacking = changed and changed - _read(dbapi, "SESSION")
    if lacking:
        names = " and ".join(sorted(name for name, _ in lacking))
        dbapi.refuse(
            f"your engine's connections set {names}, but the shared one has another value: add the same SET statement"
            " to the receiver's DSN as its init_command, URL-encoded, so that a + becomes %2B"
        )
    _agreeing[engine.pool] = dbapi.application


def _read(connection: Any, scope: str) -> set[tuple[str, str]]:
    with closing(connection.cursor()) as cursor:
        cursor.execute(f"SHOW {scope} VARIABLES WHERE Variable_name IN ({_NAMES})")
        return {(name, value) for name, value in cursor.fetchall()}

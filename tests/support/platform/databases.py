"""Empty platform databases for tests."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.sandbox.mysql.server import admin_cursor
from orbit.server.records.migrate import migrate
from orbit.server.records.tables import metadata

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

_migrated: list[str] = []
"""The statements that create what the migrations have left. They take a third of the time."""
_unused: list[DSN] = []


@contextmanager
def fresh_platform(mysql: MySQLServer) -> Iterator[DSN]:
    """A migrated platform database, which is dropped at the end. It blocks, so use it in a synchronous fixture."""
    if mysql.way == "seekdb":
        with _emptied(mysql) as dsn:
            yield dsn
        return
    database = mysql.create_database("platform")
    try:
        dsn = mysql.create_account(database, PLATFORM_PRIVILEGES)
        with admin_cursor(database.admin) as cursor:
            if _migrated:
                for statement in _migrated:
                    cursor.execute(statement)
            else:
                migrate(dsn)
                _migrated.extend(list(statements_of(cursor)))
        yield dsn
    finally:
        mysql.drop_database(database)


@contextmanager
def _emptied(seekdb: MySQLServer) -> Iterator[DSN]:
    """Creating all partitions takes many seconds, so a database is used again."""
    if _unused:
        dsn = _unused.pop()
    else:
        migrate(dsn := seekdb.create_account(seekdb.create_database("platform"), PLATFORM_PRIVILEGES))
    yield dsn
    with admin_cursor(dsn) as cursor:
        for table in metadata.tables:
            cursor.execute(f"DELETE FROM {table}")
    _unused.append(dsn)


def statements_of(cursor) -> Iterator[str]:
    """The statements that create the tables of a database, with their rows."""
    cursor.execute("SHOW TABLES")
    for (table,) in cursor.fetchall():
        cursor.execute(f"SHOW CREATE TABLE {table}")
        yield cursor.fetchone()[1]
        cursor.execute(f"SELECT * FROM {table}")
        # Each value needs its own placeholder. Inside a tuple, PyMySQL ignores the session's NO_BACKSLASH_ESCAPES.
        placeholders = ", ".join(["%s"] * len(cursor.description))
        yield from [cursor.mogrify(f"INSERT INTO {table} VALUES ({placeholders})", row) for row in cursor.fetchall()]

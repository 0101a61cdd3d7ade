"""A receiver's database that goes from test to test, because making and dropping one takes longer than most tests."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import pymysql

from orbit.sandbox.mysql.server import admin_cursor
from receiver.core.records.schema import metadata
from receiver.core.setup.install import init
from tests.support.database.servers import ReceiverDSNs, receiver_accounts

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.sandbox import Database, MySQLServer

# How often the server was asked to change a definition or an account. A table that a test has added is easy to drop.
_DEFINITIONS = """
    SHOW GLOBAL STATUS WHERE Variable_name <> 'Com_create_table'
    AND Variable_name REGEXP '^Com_(alter|analyze|create|drop|grant|optimize|rename|revoke|set_password|truncate)'
"""


class ReusedDatabase:
    """Lends a database with empty tables, as `receiver init` makes them, and with no session.

    If anything but rows and added tables may have changed meanwhile, the next test gets a new one. All calls block.
    """

    def __init__(self) -> None:
        self._spare: dict[str, tuple[Database, ReceiverDSNs]] = {}

    @contextmanager
    def lent(self, server: MySQLServer) -> Iterator[ReceiverDSNs]:
        key = server.admin.render()
        database, dsns = self._spare.pop(key, None) or _new(server)
        with admin_cursor(database.admin) as cursor:
            before = _definitions(cursor)
        yield dsns
        with admin_cursor(server.admin) as cursor:
            if _definitions(cursor) == before:
                _empty(cursor, database.name)
                self._spare[key] = database, dsns
                return
        server.drop_database(database)


def _new(server: MySQLServer) -> tuple[Database, ReceiverDSNs]:
    database = server.create_database("receiver")
    return database, install(receiver_accounts(server, database))


def install(dsns: ReceiverDSNs) -> ReceiverDSNs:
    """Create the tables with the account that may only CREATE."""
    # `asyncio.run` would take the test file's event loop from this thread.
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        assert runner.run(init(dsns.init)) == 0
    return dsns


def _definitions(cursor) -> tuple[tuple[str, str], ...]:
    cursor.execute(_DEFINITIONS)
    return cursor.fetchall()


def _empty(cursor, database: str) -> None:
    cursor.execute("SELECT id FROM performance_schema.processlist WHERE db = %s", (database,))
    for (session,) in cursor.fetchall():
        with suppress(pymysql.OperationalError):  # it has ended meanwhile
            cursor.execute("KILL CONNECTION %s", (session,))
    cursor.execute(f"USE `{database}`")
    cursor.execute("SET foreign_key_checks = 0")
    cursor.execute("SHOW TABLES")
    tables = [table for (table,) in cursor.fetchall()]
    # This waits for the sessions that were killed, one of which may still be committing.
    cursor.execute("LOCK TABLES " + ", ".join(f"`{table}` WRITE" for table in tables))
    for table in tables:
        cursor.execute(f"DELETE FROM `{table}`" if table in metadata.tables else f"DROP TABLE `{table}`")
    cursor.execute("UNLOCK TABLES")
    # Plans and estimates must not depend on the rows of an earlier test.
    cursor.execute("ANALYZE TABLE " + ", ".join(f"`{table}`" for table in metadata.tables))

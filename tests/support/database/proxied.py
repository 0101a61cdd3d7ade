"""A table of a real MySQL for tests of the fault proxy, and a connection to it without the proxy."""

from __future__ import annotations

import itertools
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

import aiomysql
import pytest
from pymysql.err import OperationalError

from orbit.sandbox.mysql.server import admin_cursor
from tests.support.database import admin
from tests.support.processes.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

DEADLINE_S: Final = 10.0


class Table:
    """The table `t (id INT PRIMARY KEY)` in a database of its own."""

    def __init__(self, dsn: DSN) -> None:
        self.dsn = dsn
        self.host, self.port = dsn.hosts[0]
        self._ids = itertools.count(1)

    def options(self, port: int | None = None) -> dict[str, Any]:
        """What PyMySQL and aiomysql need to connect, to MySQL itself or to a proxy's port."""
        host = self.host if port is None else "127.0.0.1"
        return {"host": host, "port": port or self.port, "user": self.dsn.user, "password": self.dsn.password}

    async def run(self, statement: str, *arguments: object) -> list[tuple[Any, ...]]:
        """Run one statement without the proxy."""
        return await admin.sql(self.dsn, statement, *arguments)

    def fresh(self) -> int:
        """An id that no row has."""
        return next(self._ids)

    async def has(self, number: int) -> bool:
        """Whether a second, direct connection sees the row."""
        return bool(await self.run("SELECT 1 FROM t WHERE id = %s", number))

    async def until_thread_ends(self, thread_id: int) -> None:
        """Wait until MySQL has ended a session and rolled back its transaction."""
        thread = "SELECT 1 FROM performance_schema.threads WHERE processlist_id = %s"
        await eventually(lambda: self.run(thread, thread_id), lambda rows: not rows)

    async def until_nobody_is_connected(self) -> None:
        """Wait until MySQL has no session that uses this database."""
        others = "SELECT 1 FROM performance_schema.processlist WHERE db = %s AND id <> CONNECTION_ID()"
        await eventually(lambda: self.run(others, self.dsn.database), lambda rows: not rows)

    async def until_a_lock_is_waited_for(self) -> None:
        """Wait until some session waits for a row lock of the table."""
        waits = "SELECT 1 FROM performance_schema.data_lock_waits w JOIN performance_schema.data_locks l ON"
        waits += " l.engine_lock_id = w.requesting_engine_lock_id WHERE l.object_schema = %s"
        await eventually(lambda: self.run(waits, self.dsn.database))

    @asynccontextmanager
    async def client(self, port: int, *, client_flag: int = 0) -> AsyncIterator[aiomysql.Connection]:
        """An aiomysql connection through a proxy; dropped at the end.

        With a `client_flag` that the driver does not support, only raw packets may be sent.
        """
        connection = aiomysql.Connection(db=self.dsn.database, client_flag=client_flag, **self.options(port))
        # Otherwise the driver would send a first statement that ignores the flag.
        connection.autocommit_mode = None if client_flag else False
        await connection._connect()
        try:
            yield connection
        finally:
            connection.close()

    async def insert_and_commit(self, port: int, number: int) -> int | None:
        """Insert a row and commit, through a proxy; return None for OK, or the driver's error number."""
        async with self.client(port) as connection:
            try:
                await query(connection, f"INSERT INTO t VALUES ({number:d})")
                await connection.commit()
            except OperationalError as error:
                return int(error.args[0])
            return None


async def query(connection: aiomysql.Connection, statement: str) -> None:
    """Send one text and read its first answer. A cursor would also ask for warnings."""
    await connection.query(statement)


@pytest.fixture(scope="module")
def table(mysql: MySQLServer) -> Iterator[Table]:
    """A table for one module's tests of the proxy."""
    database = mysql.create_database("toxiproxy")
    with admin_cursor(database.admin) as cursor:
        cursor.execute("CREATE TABLE t (id INT PRIMARY KEY)")
    yield Table(database.admin)
    mysql.drop_database(database)

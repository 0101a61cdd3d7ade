"""The cursor of a handler's DB-API connection. It fills in parameters, and holds the result."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pymysql import cursors

from receiver.handler import multirow

if TYPE_CHECKING:
    from collections.abc import Iterable

    from receiver.handler.dbapi import GuardedConnection


class Cursor(cursors.Cursor):  # type: ignore[misc]  # - PyMySQL ships no types
    """PyMySQL's cursor, changed to send its statements through a GuardedConnection.

    PyMySQL keeps the last result on the connection, where threads could overwrite each other's. So this cursor stands
    in for the connection, and keeps its own result.
    """

    encoding = "utf8"

    def __init__(self, connection: GuardedConnection) -> None:
        super().__init__(connection)
        self.escape = self.literal = connection.escape

    def _get_db(self) -> Any:
        return super()._get_db() if self.connection is None else self  # the driver refuses a closed cursor

    def executemany(self, query: str, args: Iterable[Any] | None) -> int | None:
        """Run a statement for each row of parameters, and return the sum of the row counts; see `multirow`."""
        if not args:
            return None
        self._get_db()  # raises if the cursor is closed
        insert = multirow.parse_insert(query, self.connection.guard.quoted_or_comment)
        if insert is None:
            count: int = sum(self.execute(query, parameters) for parameters in args)
        else:
            # Half a packet leaves room for the conversion of timestamps, which makes a statement longer.
            max_bytes = min(self.max_stmt_length, self.connection.application.max_allowed_packet // 2)
            count = sum(map(self.execute, insert.statements(args, self.mogrify, max_bytes)))
        self.rowcount = count
        return count

    def query(self, sql: str | bytearray) -> None:
        self._result = self.connection.send(sql if isinstance(sql, str) else sql.decode())

    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this on cursors of asyncio drivers. All rows have been read, so nothing is left to do."""

"""The cursor of a handler's DB-API connection. It fills in parameters, and holds the result."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any, Final, Protocol

from pymysql import cursors

from receiver.handler import multirow

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit.mysql.connection.application import Application
    from orbit.mysql.connection.driver import Result
    from receiver.handler.guard import StatementGuard

_AUTO_INCREMENT_CONFLICT: Final = 1869
_DICT_MIXINS: Final = frozenset({"DictCursorMixin", "CursorDictRowsMixIn"})
"""The base classes of the dict cursors of PyMySQL and of mysqlclient, which may not be installed."""

DEFAULT: Final = object()
"""A parameter that is written as the keyword DEFAULT."""


class _Connection(Protocol):
    application: Application
    guard: StatementGuard

    def escape(self, value: object) -> str: ...

    def send(self, sql: str) -> Result: ...


class Cursor(cursors.Cursor):  # type: ignore[misc]  # - PyMySQL ships no types
    """PyMySQL's cursor, changed to send its statements through a GuardedConnection.

    PyMySQL keeps the last result on the connection, where threads could overwrite each other's. So this cursor stands
    in for the connection, and keeps its own result.
    """

    encoding = "utf8"

    def __init__(self, connection: _Connection) -> None:
        super().__init__(connection)
        self.escape = self.literal = lambda value: "DEFAULT" if value is DEFAULT else connection.escape(value)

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
            count = sum(map(self._insert, insert.statements(args, self.mogrify, max_bytes)))
        self.rowcount = count
        return count

    def _insert(self, statement: multirow.InsertStatement) -> int:
        """Run an INSERT, in parts if its rows cannot share a statement after all.

        MySQL undoes an upsert that assigns an id which it has generated itself, as `id = LAST_INSERT_ID(id)` does if a
        new key comes twice. Only the server knows which keys are equal.
        """
        try:
            return int(self.execute(statement.sql))
        except Exception as error:  # Django's cursor raises the classes of its own driver
            if error.args[:1] != (_AUTO_INCREMENT_CONFLICT,) or len(statement.rows) == 1:
                raise
        return sum(map(self._insert, statement.split()))

    def query(self, sql: str | bytearray) -> None:
        self._result = self.connection.send(sql if isinstance(sql, str) else sql.decode())

    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this on cursors of asyncio drivers. All rows have been read, so nothing is left to do."""


@cache
def class_like(requested: object, ours: type[Cursor]) -> Any:
    """Return our cursor class, with dicts as rows if the code has asked for its driver's dict cursor."""
    if isinstance(requested, type) and any(base.__name__ in _DICT_MIXINS for base in requested.__mro__):
        return type("DictCursor", (cursors.DictCursorMixin, ours), {})
    return ours

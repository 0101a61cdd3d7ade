"""The DB-API connection that SQLAlchemy uses for one call of a handler.

It has no socket of its own. PyMySQL's cursor writes the values into a statement, and `query` passes the text through
the guard to the event's transaction. So there is no way around the guard, whichever object made the statement.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NoReturn

from pymysql import converters, cursors
from sqlalchemy.pool import PoolProxiedConnection
from sqlalchemy.util import await_only

from receiver.handler.guard import ENDS, Guard, NotAllowed

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit.mysql.connection.driver import Result
    from orbit.mysql.connection.session import Application
    from orbit.mysql.transaction import Transaction

_ROLLED_BACK: Final = "the handler went on after a rollback or a failed flush: put what may fail into begin_nested()"


@dataclass(frozen=True, slots=True)
class Listed:
    """Values that are written with commas between them, for `IN (:ids)`."""

    values: Sequence[object]


class _Cursor(cursors.Cursor):  # type: ignore[misc]  # - PyMySQL ships no types
    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this on cursors of asyncio drivers. All rows have been read, so nothing is left to do."""


class GuardedConnection(PoolProxiedConnection):
    """`failure` is the first thing that keeps the event from being stored, even if the handler has caught it."""

    encoding = "utf8"

    def __init__(self, transaction: Transaction, application: Application) -> None:
        self._transaction = transaction
        self._application = application
        self._guard = Guard(application.sql_mode)
        self._encoders = _encoders(backslashes=not application.doubles_quotes)
        self._turn = asyncio.Lock()
        self._running = 0
        self._ended = False
        self._info: dict[Any, Any] = {}
        self._result: Result | None = None  # the cursor reads it
        self.dbapi_connection = self.driver_connection = self
        self.failure: Exception | None = None

    @property
    def is_valid(self) -> bool:
        return True  # SQLAlchemy must never replace it

    @property
    def info(self) -> dict[Any, Any]:
        return self._info

    def character_set_name(self) -> str:
        return "utf8mb4"

    def cursor(self, *_: Any, **__: Any) -> Any:
        return _Cursor(self)

    def escape(self, value: object) -> str:
        """Write a value as the driver does."""
        if isinstance(value, Listed):
            return ", ".join(map(self.escape, value.values))
        written: str = converters.escape_item(value, "utf8mb4", self._encoders)
        return written

    literal = escape

    def query(self, sql: str | bytearray) -> None:
        """Send a final text. Raises NotAllowed, the driver's errors, and StatementFailed after a fatal one."""
        text = sql if isinstance(sql, str) else sql.decode()
        try:
            self._guard.check(text)
        except NotAllowed as refusal:
            self.fail(refusal)
            raise
        data = text.encode()
        if len(data) + 1 >= self._application.max_allowed_packet:
            # The server would close the connection, which looks like an outage.
            self.refuse("a statement is larger than the server's max_allowed_packet")
        self._result = await_only(self._send(data))

    async def _send(self, sql: bytes) -> Result:
        self._running += 1
        try:
            async with self._turn:
                if self._ended:
                    raise NotAllowed("the transaction was used after its handler had returned")
                return await self._transaction.run_as_application(sql)
        finally:
            self._running -= 1

    def commit(self) -> NoReturn:
        self.refuse(f"commit() is refused, because {ENDS}")

    def rollback(self) -> None:
        # A session calls this while the error of its flush is on its way. Another exception would hide that one.
        self.fail(NotAllowed(_ROLLED_BACK))

    def close(self) -> NoReturn:
        self.refuse(f"close() is refused, because {ENDS}")

    def invalidate(self, e: BaseException | None = None, soft: bool = False) -> None:
        self.fail(NotAllowed("the handler went on after a cancelled statement or an invalidated connection"))

    def fail(self, error: Exception) -> None:
        """Keep the event from being stored."""
        if self.failure is None:
            self.failure = error

    def refuse(self, reason: str) -> NoReturn:
        """Keep the event from being stored, and raise NotAllowed."""
        refusal = NotAllowed(reason)
        self.fail(refusal)
        raise refusal

    def end(self) -> None:
        """Accept no more statements: they would become part of another event, or of none."""
        self._ended = True
        if self._running:
            self.fail(NotAllowed("the handler returned before its statement had ended: await every task"))


@cache
def _encoders(*, backslashes: bool) -> dict[type, Callable[..., str]]:
    """Return the driver's encoders, with quotes that fit the SQL mode. Unknown types are written like `str`."""

    def text(value: object, _: object = None) -> str:
        plain = value if isinstance(value, str) else str(value)
        return "'" + str(converters.escape_string(plain) if backslashes else plain.replace("'", "''")) + "'"

    def binary(value: bytes, _: object = None) -> str:
        return f"_binary X'{value.hex()}'"

    return {**converters.encoders, str: text, bytes: binary, bytearray: binary, memoryview: binary}

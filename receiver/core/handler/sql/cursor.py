"""The cursor of a handler's DB-API connection. It fills in parameters, and holds the result."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any, Final, Protocol

from pymysql import cursors

from orbit.mysql.transaction import JOINED_BYTES
from receiver.core.handler.sql import multirow
from receiver.core.handler.sql.pipeline import Outgoing

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit.mysql.connection.application import Application
    from orbit.mysql.connection.driver import Result
    from receiver.core.handler.sql.guard import StatementGuard
    from receiver.core.handler.sql.queued import Queued

_DICT_MIXINS: Final = frozenset({"DictCursorMixin", "CursorDictRowsMixIn"})
"""The base classes of the dict cursors of PyMySQL and of mysqlclient, which may not be installed."""

_PORTION_CHARACTERS: Final = 8 * JOINED_BYTES
"""How much of a list is formatted at once. That fills several round trips, because a portion's last one is not full."""

DEFAULT: Final = object()
"""A parameter that is written as the keyword DEFAULT."""


class _Connection(Protocol):
    application: Application
    guard: StatementGuard

    def escape(self, value: object) -> str: ...

    def send(self, statements: Sequence[Outgoing]) -> list[Result]: ...

    def send_later(self, statements: Sequence[Outgoing], queued: Queued) -> None: ...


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
        count = 0
        # An iterator can run queries, which must see the rows of its earlier items.
        limit = _PORTION_CHARACTERS if isinstance(args, list | tuple) else 0
        for statements in _in_portions(self._statements(query, args), limit):
            self._clear_result()
            results = self._send(statements)
            self._result, self._executed = results[-1], statements[-1].sql
            self._do_get_result()
            count += sum(result.affected_rows for result in results)
        self.rowcount = count
        return count

    def execute_later(self, query: str, args: Any, queued: Queued) -> None:
        """Queue a statement. `rowcount` is -1, which means unknown."""
        self._queue([Outgoing(self.mogrify(query, args))], queued)

    def executemany_later(self, query: str, args: Iterable[Any], queued: Queued) -> None:
        self._queue(list(self._statements(query, args)), queued)

    def _queue(self, statements: Sequence[Outgoing], queued: Queued) -> None:
        self._clear_result()
        self.connection.send_later(statements, queued)
        self.rowcount = -1

    def _statements(self, query: str, args: Iterable[Any]) -> Iterator[Outgoing]:
        template = multirow.parse_insert(query, self.connection.guard.quoted_or_comment)
        if template is None:
            return (Outgoing(self.mogrify(query, parameters)) for parameters in args)
        # Half a packet leaves room for the conversion of timestamps, which makes a statement longer.
        max_bytes = min(self.max_stmt_length, self.connection.application.max_allowed_packet // 2)
        return (Outgoing(insert.sql, insert) for insert in template.statements(args, self.mogrify, max_bytes))

    def query(self, sql: str | bytearray) -> None:
        (self._result,) = self._send([Outgoing(sql if isinstance(sql, str) else sql.decode())])

    def _send(self, statements: Sequence[Outgoing]) -> list[Result]:
        results: list[Result] = self.connection.send(statements)
        return results

    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this on cursors of asyncio drivers. All rows have been read, so nothing is left to do."""


def _in_portions(statements: Iterator[Outgoing], limit: int) -> Iterator[list[Outgoing]]:
    """Yield lists of about `limit` characters. If a statement cannot be made, yield those before it, and then raise."""
    portion: list[Outgoing] = []
    length = 0
    try:
        for statement in statements:
            portion.append(statement)
            length += len(statement.sql)
            if length >= limit:
                yield portion
                portion, length = [], 0
    except Exception:
        if portion:
            yield portion
        raise
    if portion:
        yield portion


@cache
def class_like(requested: object, ours: type[Cursor]) -> Any:
    """Return our cursor class, with dicts as rows if the code has asked for its driver's dict cursor."""
    if isinstance(requested, type) and any(base.__name__ in _DICT_MIXINS for base in requested.__mro__):
        return type("DictCursor", (cursors.DictCursorMixin, ours), {})
    return ours

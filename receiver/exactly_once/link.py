"""The driver's connection of `once`, as one call of the function gets it. Only `once` ends its transaction.

An async function runs on the worker's event loop, while `once` waits in a thread. Its statements are passed to that
thread, so they do not block the loop.
"""

from __future__ import annotations

import threading
from collections import deque
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar
from weakref import WeakKeyDictionary

from asgiref.sync import sync_to_async
from sqlalchemy.pool import PoolProxiedConnection
from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet

from orbit.mysql.connection.application import READ_SERVER, Server
from receiver.core.handler.checks.watch import STALE_READ
from receiver.core.handler.mistakes import ACCEPT_VARIABLE, JOIN, JOIN_INSTEAD
from receiver.core.handler.sql.guard import NotAllowed, StatementGuard
from receiver.core.handler.sql.timestamps import COLUMNS, MARK, MarkedStatement
from receiver.core.handler.sql.values import ExpandedList
from receiver.core.orm.watch import is_for_database
from receiver.core.orm.writes import is_write
from receiver.exactly_once.parameters import expand, needs_expansion

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

T = TypeVar("T")

CANNOT_END: Final = (
    f"an exactly_once task commits when it returns, and rolls back when it raises an exception. {JOIN_INSTEAD}"
)
_ENDED: Final = "the exactly_once task has ended; let it wait for its threads and asyncio tasks"
_OUTSIDE_WRITE: Final = (
    "a write through another connection would not commit with the exactly_once task: use `tx`, or your own session"
    f" inside {JOIN}, in the task's own thread. If the write may be repeated, set {ACCEPT_VARIABLE}=1"
)

_servers: Final[WeakKeyDictionary[Any, Server]] = WeakKeyDictionary()


def server_of(connection: Any) -> Server:
    """Return where a driver's connection leads. Each is only asked once."""
    if connection not in _servers:
        with closing(connection.cursor()) as cursor:
            cursor.execute(READ_SERVER)
            (row,) = cursor.fetchall()
        _servers[connection] = Server._make(part.decode() if isinstance(part, bytes) else part for part in row)
    return _servers[connection]


class Link(PoolProxiedConnection):
    """Stands in for a connection from SQLAlchemy's pool. `driver` is the module that has made `connection`."""

    def __init__(self, connection: Any, driver: Any, *, is_async: bool, accepts_outside_writes: bool) -> None:
        self.driver = driver
        self.server = server_of(connection)
        self.dbapi_connection = self.driver_connection = self
        self.failure: BaseException | None = None
        """The first reason why the call must not commit, even if the function has caught that exception."""
        self.writers: list[object] = []
        """For each write so far, the connection of SQLAlchemy or Django that has sent it."""
        self.queued: deque[Callable[[], object]] = deque()
        """What an async function has passed to `execute_later`."""
        self.has_joined_commit = False
        """Whether a joined session has committed a write, which its code then expects every connection to see."""
        self.has_ended = False
        self._connection = connection
        self._is_async, self._accepts_outside_writes = is_async, accepts_outside_writes
        self._lock = threading.RLock()
        self._is_sending_queued = False
        self._info: dict[Any, Any] = {}

    def fail(self, error: BaseException) -> None:
        self.failure = self.failure or error

    def fail_with(self, reason: str) -> NotAllowed:
        self.fail(refusal := NotAllowed(reason))
        return refusal

    def refuse(self, reason: str) -> NoReturn:
        raise self.fail_with(reason)

    def run(self, statement: Callable[[], T]) -> T:
        """Call a function that uses the connection, after the queued statements."""

        def in_order() -> T:
            with self._lock:
                if self.has_ended:
                    raise NotAllowed(_ENDED)
                self.send_queued()
                return statement()

        return await_only(sync_to_async(in_order)()) if self._is_async and in_greenlet() else in_order()

    def send_queued(self) -> None:
        if self._is_sending_queued:  # each of them comes through `run`
            return
        self._is_sending_queued = True
        try:
            while self.queued:
                self.queued.popleft()()
        except Exception as error:
            self.fail(error)
            raise
        finally:
            self._is_sending_queued = False

    def end(self) -> None:
        with self._lock:
            self.has_ended = True

    def check_statement(self, sender: Any, cursor: Any, sql: str) -> None:
        """See a statement that the function sends to any MySQL. `sender` is SQLAlchemy's or Django's connection."""
        if self.has_ended:
            return
        if sender.connection is self._connection:  # Django's ORM
            self.run(lambda: None)
        if sender.connection is self or sender.connection is self._connection:
            if is_write(sql):
                self.writers.append(sender)
        elif is_write(sql):
            if not self._accepts_outside_writes and self._is_for_our_database(cursor, sql):
                self.refuse(_OUTSIDE_WRITE)
        elif self.has_joined_commit and self._is_for_our_database(cursor, sql):
            self.refuse(STALE_READ)

    def _is_for_our_database(self, cursor: Any, sql: str) -> bool:
        return is_for_database(cursor, sql, self.server.server_id, self.server.database)

    def convert_timestamps(self, sql: str) -> str:
        """Let the times that `expand` has marked keep their instant in a TIMESTAMP column."""
        with closing(self._connection.cursor()) as cursor:
            cursor.execute("SELECT @@SESSION.sql_mode")
            ((sql_mode,),) = cursor.fetchall()
            marked = MarkedStatement(sql, StatementGuard(sql_mode).quoted_or_comment)
            names = ExpandedList(sorted(marked.names))
            cursor.execute(*expand(COLUMNS.text, (names, names)))
            tables: dict[str, dict[str, str]] = {}
            for table, column, data_type in cursor.fetchall():
                tables.setdefault(table, {})[column] = data_type
        return marked.text(tables)

    # What SQLAlchemy asks of a pool's connection.

    @property
    def is_valid(self) -> bool:
        return True

    @property
    def info(self) -> dict[Any, Any]:
        return self._info

    def character_set_name(self) -> str:
        return str(self._connection.character_set_name())

    def cursor(self, *arguments: Any, **options: Any) -> Any:
        return _Cursor(self, self._connection.cursor(*arguments, **options))

    def commit(self) -> None:
        """Do nothing, because `once` commits."""

    def rollback(self) -> None:
        """Raise nothing, because a session rolls back while it handles the error that the user needs to see."""
        self.fail(NotAllowed(CANNOT_END))

    def close(self) -> None:
        self.rollback()

    def invalidate(self, e: BaseException | None = None, soft: bool = False) -> None:
        self.fail(e or NotAllowed(CANNOT_END))


class _Cursor:
    def __init__(self, link: Link, cursor: Any) -> None:
        self._link, self._cursor = link, cursor

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor, name)

    def __iter__(self) -> Any:
        return iter(self._cursor)

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        self._cursor.close()

    def execute(self, sql: str, parameters: Any = None) -> Any:
        return self._link.run(partial(self._execute, sql, parameters))

    def executemany(self, sql: str, rows: Sequence[Any]) -> Any:
        return self._link.run(partial(self._execute_many, sql, rows))

    def _execute(self, sql: str, parameters: Any) -> Any:
        sql, parameters = expand(sql, parameters)
        return self._cursor.execute(self._link.convert_timestamps(sql) if MARK in sql else sql, parameters)

    def _execute_many(self, sql: str, rows: Sequence[Any]) -> Any:
        # The drivers cannot fill in parameters after ON DUPLICATE KEY UPDATE when they make one INSERT of all rows.
        if "DUPLICATE" not in sql.upper() and not any(map(needs_expansion, rows)):
            return self._cursor.executemany(sql, rows)
        self._cursor.rowcount = sum(self._execute(sql, parameters) for parameters in rows)
        return self._cursor.rowcount

    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this on cursors of async dialects. All rows have been read, so nothing is left to do."""

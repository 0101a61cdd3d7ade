"""The driver's connection of `once`, as one call of the function gets it. Only `once` ends its transaction.

An async function runs on the worker's event loop, while `once` waits in a thread. Its statements are passed to that
thread, so they do not block the loop.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from contextlib import closing
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar
from weakref import WeakKeyDictionary

from asgiref.sync import sync_to_async
from sqlalchemy.exc import DBAPIError
from sqlalchemy.pool import PoolProxiedConnection
from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet

from orbit.error_numbers import DEADLOCK
from orbit.mysql.connection.application import READ_SERVER, Server
from receiver.core.handler.checks.watch import STALE_READ
from receiver.core.handler.mistakes import ACCEPT_VARIABLE, JOIN, JOIN_INSTEAD
from receiver.core.handler.sessions.peers import Peers
from receiver.core.handler.sql.dbapi import OPEN_SAVEPOINTS, enter_savepoints, is_own_query
from receiver.core.handler.sql.guard import NotAllowed, Savepoint, StatementGuard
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
        self.application = server_of(connection)
        self.guard = StatementGuard(self.application.sql_mode)
        self.peers = Peers(self)
        self.dbapi_connection = self.driver_connection = self
        self.failure: BaseException | None = None
        """The first reason why the call must not commit, even if the function has caught that exception."""
        self.ended = False
        self._queued: deque[Callable[[], object]] = deque()
        self.real = connection
        """The driver's own connection."""
        self._is_async, self.accepts_outside_writes = is_async, accepts_outside_writes
        self._lock = threading.RLock()
        self._is_sending_queued = False
        self._info: dict[Any, Any] = {}

    @property
    def on_loop(self) -> bool:
        return self._is_async and asyncio._get_running_loop() is not None  # noqa: SLF001 - exported for other loops

    @property
    def is_oceanbase(self) -> bool:
        return "OceanBase" in self.application.version

    def fail(self, error: BaseException) -> None:
        self.failure = self.failure or error

    def fail_with(self, reason: str) -> NotAllowed:
        self.fail(refusal := NotAllowed(reason))
        return refusal

    def refuse(self, reason: str) -> NoReturn:
        raise self.fail_with(reason)

    def refuse_late_use(self) -> NoReturn:
        raise NotAllowed(_ENDED)

    def wrap(self, error: Exception) -> Exception:
        """Return a driver's error as SQLAlchemy raises it, so that `once` can read its number."""
        return DBAPIError.instance(None, None, error, self.driver.Error)

    def run(self, statement: Callable[[], T]) -> T:
        """Call a function that uses the connection, after the queued statements."""

        def in_order() -> T:
            with self._lock:
                if self.ended:
                    self.refuse_late_use()
                self.send_queued()
                return statement()

        return await_only(sync_to_async(in_order)()) if self._is_async and in_greenlet() else in_order()

    def run_alone(self, statement: Callable[[], T]) -> T:
        """The same without the queued statements, which a failed call leaves unsent. This blocks."""
        with self._lock:
            return statement()

    def queue(self, write: Callable[[], object]) -> None:
        """Run it before the next statement, inside the savepoints that are around the caller now."""
        self.guard.note_write(OPEN_SAVEPOINTS.get())
        self._queued.append(partial(copy_context().run, write))

    def send_queued(self) -> None:
        if self._is_sending_queued:  # each of them comes through `run`
            return
        self._is_sending_queued = True
        try:
            while self._queued:
                self._queued.popleft()()
        except Exception as error:
            self.fail(error)
            raise
        finally:
            self._is_sending_queued = False

    def end(self) -> None:
        """Accept no more statements."""
        with self._lock:
            self.ended = True

    def check_statement(self, sender: Any, cursor: Any, sql: str) -> None:
        """See a statement that the function sends to any MySQL. `sender` is SQLAlchemy's or Django's connection."""
        if self.ended or (isinstance(cursor, LinkCursor) and cursor.link is self):
            return
        if sender.connection is self.real:  # Django's ORM
            with self.peers.django_sending([sql]):
                self.run(lambda: self._track(partial(self.guard.follow, sql)))
        elif is_write(sql):
            if not self.accepts_outside_writes and self._is_for_our_database(cursor, sql):
                self.refuse(_OUTSIDE_WRITE)
        elif self.peers.have_committed_rows and not is_own_query() and self._is_for_our_database(cursor, sql):
            self.refuse(STALE_READ)

    def _is_for_our_database(self, cursor: Any, sql: str) -> bool:
        return is_for_database(cursor, sql, self.application.server_id, self.application.database)

    def send(self, sql: str, execute: Callable[[], T]) -> T:
        """Run a statement of ours or of a joined connection, if a handler could send it too."""

        def checked() -> T:
            self._track(lambda inside: self.guard.check(sql, self.guard.code_of(sql), inside))
            try:
                return execute()
            except self.driver.Error as error:
                # A deadlock ends the transaction, so `once` must repeat the call even if the function hides the error.
                if error.args[:1] == (DEADLOCK,):
                    self.fail(self.wrap(error))
                raise

        return self.run(checked)

    def _track(self, show_to_guard: Callable[[Sequence[Savepoint]], Savepoint | None]) -> None:
        try:
            if (savepoint := show_to_guard(OPEN_SAVEPOINTS.get())) is not None:
                enter_savepoints([savepoint])
        except NotAllowed as refusal:
            self.fail(refusal)
            raise

    def convert_timestamps(self, sql: str) -> str:
        """Let the times that `expand` has marked keep their instant in a TIMESTAMP column."""
        with closing(self.real.cursor()) as cursor:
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
        return str(self.real.character_set_name())

    def cursor(self, *arguments: Any, **options: Any) -> Any:
        return LinkCursor(self, *arguments, **options)

    def commit(self) -> None:
        """Do nothing, because `once` commits."""

    def rollback(self) -> None:
        """Raise nothing, because a session rolls back while it handles the error that the user needs to see."""
        self.fail(NotAllowed(CANNOT_END))

    def close(self) -> None:
        self.rollback()

    def invalidate(self, e: BaseException | None = None, soft: bool = False) -> None:
        self.fail(e or NotAllowed(CANNOT_END))


class LinkCursor:
    def __init__(self, link: Link, *arguments: Any, **options: Any) -> None:
        self.link, self._cursor = link, link.real.cursor(*arguments, **options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor, name)

    def __iter__(self) -> Any:
        return iter(self._cursor)

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        self._cursor.close()

    def execute(self, sql: str, parameters: Any = None) -> Any:
        return self.link.send(sql, partial(self._execute, sql, parameters))

    def executemany(self, sql: str, rows: Sequence[Any]) -> Any:
        return self.link.send(sql, partial(self._execute_many, sql, rows))

    def _execute(self, sql: str, parameters: Any) -> Any:
        sql, parameters = expand(sql, parameters)
        return self._cursor.execute(self.link.convert_timestamps(sql) if MARK in sql else sql, parameters)

    def _execute_many(self, sql: str, rows: Sequence[Any]) -> Any:
        # The drivers cannot fill in parameters after ON DUPLICATE KEY UPDATE when they make one INSERT of all rows.
        if "DUPLICATE" not in sql.upper() and not any(map(needs_expansion, rows)):
            return self._cursor.executemany(sql, rows)
        self._cursor.rowcount = sum(self._execute(sql, parameters) for parameters in rows)
        return self._cursor.rowcount

    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this on cursors of async dialects. All rows have been read, so nothing is left to do."""

"""Sees each statement that the application sends through SQLAlchemy, for handlers, `once` and `joining`.

MySQL only tells an account with global privileges whether a transaction has written. So importing this module starts to
watch all engines. What goes through the bare driver cannot be seen.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeAlias
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, event
from sqlalchemy.pool import Pool

from receiver.core import passed_work
from receiver.core.orm.writes import is_write

Check: TypeAlias = Callable[[Any, Any, str], None]
"""Gets SQLAlchemy's or Django's connection, the driver's cursor, and the SQL that is about to be sent."""

FOR_TASK: Final = "receiver_writes_task"
"""The execution option that marks the statements with which `joining` writes a task."""

STATEMENT_CHECK: Final[ContextVar[Check | None]] = ContextVar("receiver_check", default=None)
"""See `checking_statements`."""
OBSERVERS: Final[list[Check]] = []
"""They see each statement for any database, in all threads."""

_IS_WATCHED: Final = "receiver.core.orm.watch"
_LOCKING: Final = re.compile(r"\b(?:FOR\s+UPDATE|FOR\s+SHARE|IN\s+SHARE\s+MODE)\b", re.IGNORECASE)


@dataclass(slots=True)
class Work:
    """What a transaction has done. Its tasks do not count for `has_written`."""

    has_written: bool = False
    has_tasks: bool = False
    has_locked: bool = False
    stream: Any = None
    """Its latest unbuffered cursor. Any other statement would discard the rest of its rows."""

    @property
    def holds_rows(self) -> bool:
        return self.has_written or self.has_tasks or self.has_locked

    @property
    def is_streaming(self) -> bool:
        return getattr(self.stream, "connection", None) is not None  # a closed cursor has none


_WORK: Final[WeakKeyDictionary[Any, Work]] = WeakKeyDictionary()
"""By the transaction of a connection."""


def work_of(connection: Connection) -> Work:
    """A connection that was taken before this module was imported may have written anything."""
    if (transaction := connection.get_transaction()) is None:
        return Work()
    return _WORK.get(transaction) or Work() if _IS_WATCHED in connection.info else Work(has_written=True)


def forget_work(connection: Connection) -> None:
    if (transaction := connection.get_transaction()) is not None:
        _WORK.pop(transaction, None)


@contextmanager
def checking_statements(check: Check) -> Iterator[None]:
    """Call `check` before each statement that a block or its threads send to any MySQL."""
    passed_work.follow_threads(_pass_check_on)
    token = STATEMENT_CHECK.set(check)
    try:
        yield
    finally:
        STATEMENT_CHECK.reset(token)


def _pass_check_on(_thread: object) -> passed_work.Runner | None:
    check = STATEMENT_CHECK.get()
    return None if check is None else partial(passed_work.run_with, STATEMENT_CHECK, check)


def server_and_database(cursor: Any) -> tuple[str | None, str | None]:
    """Ask where a driver's cursor leads, because a server has many addresses."""
    from orbit.mysql.connection.session import SERVER_ID  # a process that only sends tasks needs no driver of ours

    with suppress(Exception):  # after an error, the server is not MySQL, or the next statement will fail too
        cursor.execute(f"SELECT {SERVER_ID}, DATABASE()")
        ((server, database),) = cursor.fetchall()
        return server, database
    return None, None


def is_for_database(cursor: Any, sql: str, server: str | None, database: str | None) -> bool:
    """Whether a statement for this cursor can use that database."""
    its_server, its_database = server_and_database(cursor)
    return its_server == server and (its_database == database or f"{database}." in sql.replace("`", ""))


@event.listens_for(Pool, "checkout")
def _on_checkout(_driver: object, entry: Any, _proxy: object) -> None:
    entry.info[_IS_WATCHED] = True


# These are events of the dialect. One of the connection, such as `before_cursor_execute`, would slow all handlers down.
@event.listens_for(Engine, "do_execute", insert=True)
@event.listens_for(Engine, "do_executemany", insert=True)
@event.listens_for(Engine, "do_execute_no_params", insert=True)
def _on_statement(cursor: Any, sql: str, *rest: Any) -> None:
    # The three events have different arguments, but the last is always SQLAlchemy's execution context.
    if (context := rest[-1]) is None:
        return
    connection = context.root_connection
    if context.dialect.name == "mysql" and (check := STATEMENT_CHECK.get()) is not None:
        check(connection, cursor, sql)
    for observe in OBSERVERS:
        observe(connection, cursor, sql)
    if (transaction := connection.get_transaction()) is not None:
        _note(_WORK.get(transaction) or _WORK.setdefault(transaction, Work()), cursor, sql, context.execution_options)


def _note(work: Work, cursor: object, sql: str, options: Any) -> None:
    if options.get("stream_results"):
        work.stream = cursor
    if options.get(FOR_TASK):
        work.has_tasks = is_write(sql)  # any other is the COMMIT or ROLLBACK of its tasks
    elif not work.has_written:
        work.has_written = is_write(sql)
        work.has_locked = work.has_locked or (not work.has_written and _LOCKING.search(sql) is not None)

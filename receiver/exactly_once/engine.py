"""SQLAlchemy's engine, connection and session on a `Link`. They cannot connect, or end the transaction."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Any, Final, NoReturn

from sqlalchemy import URL, Connection, Engine, NullPool, event
from sqlalchemy.dialects.mysql.mysqldb import MySQLDialect_mysqldb
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from orbit.error_numbers import DEADLOCK, NO_SUCH_SAVEPOINT
from receiver.core.handler.sessions.engine import with_options_of
from receiver.core.handler.sql.guard import NotAllowed
from receiver.exactly_once.link import CANNOT_END, Link
from receiver.receipts.guarded import errno_of

if TYPE_CHECKING:
    from sqlalchemy.engine import ExceptionContext
    from sqlalchemy.orm import SessionTransaction

    from orbit.mysql.connection.application import Server

_UNDOES_OTHERS: Final = (
    "the rollback of a joined session would also undo what was written beside it: commit or roll back the session"
    " before you write through another session or through `tx`, or send a task"
)

_MAX_ENGINES: Final = 32
_engines: Final[dict[tuple[object, Server], Engine]] = {}
_numbers: Final = count(1)


class TaskConnection(Connection):
    """The connection of `tx`."""

    def __init__(self, link: Link, engine: Engine | None = None) -> None:
        super().__init__(engine or _engine_for(link), link)
        self.link = link
        self.begin()

    def commit(self) -> NoReturn:
        self.link.refuse(CANNOT_END)

    rollback = close = commit


class JoinedConnection(TaskConnection):
    """What a joined session gets instead of a connection from the engine `replaced`. Its transactions are savepoints.

    A rollback to a savepoint would also undo the rows that others have written since. So it is then left out if the
    session has only read, and otherwise fails the call.
    """

    def __init__(self, link: Link, replaced: Engine) -> None:
        super().__init__(link, _listen_for_deadlocks(with_options_of(replaced, _engine_for(link))))
        self._prefix = f"joined_{next(_numbers)}_"  # SQLAlchemy numbers the savepoints of each connection from 1
        self._savepoints: dict[str, int] = {}
        """For each open savepoint, how many of the link's `writers` came before it."""

    @property
    def has_uncommitted_writes(self) -> bool:
        return any(self in self.link.writers[position:] for position in self._savepoints.values())

    def set_savepoint(self, name: str) -> None:
        self.exec_driver_sql(f"SAVEPOINT {self._prefix}{name}")
        self._savepoints[name] = len(self.link.writers)

    def release_savepoint(self, name: str) -> None:
        """Send no RELEASE, which would also drop the later savepoints of other sessions."""
        position = self._savepoints.pop(name)
        self.link.has_joined_commit |= not self._savepoints and self in self.link.writers[position:]

    def roll_back_to_savepoint(self, name: str) -> None:
        position = self._savepoints.pop(name)
        writers = set(self.link.writers[position:])
        if writers - {self}:
            if self in writers:
                self.link.fail(NotAllowed(_UNDOES_OTHERS))
            return
        try:
            # Even after queries there can be something to undo, because a stored function can write.
            self.exec_driver_sql(f"ROLLBACK TO {self._prefix}{name}")
        except DBAPIError as error:
            # The rollback of an earlier session drops the savepoints of later ones.
            if writers or errno_of(error) != NO_SUCH_SAVEPOINT:
                self.link.fail(error)
        del self.link.writers[position:]


class TaskSession(Session):
    """The session of `tx`."""

    def __init__(self, connection: TaskConnection) -> None:
        super().__init__(connection, join_transaction_mode="rollback_only", expire_on_commit=False)
        self._link = connection.link

    def begin(self, nested: bool = False) -> SessionTransaction:
        """Set a savepoint, whatever `nested` says, because the transaction is already open."""
        savepoint = super().begin(nested=True)
        # The session would delay SAVEPOINT until its own next statement, and a rollback would miss those of `execute`.
        self.connection()
        return savepoint

    def commit(self) -> NoReturn:
        self._link.refuse(CANNOT_END)

    rollback = close = commit


class _Dialect(MySQLDialect_mysqldb):
    supports_statement_cache = True
    is_async = True  # or SQLAlchemy would refuse to wrap the connection for an async function

    def is_disconnect(self, *_: Any) -> bool:
        """Leave a lost connection to `once`."""
        return False

    def do_savepoint(self, connection: Any, name: str) -> None:
        if isinstance(connection, JoinedConnection):
            connection.set_savepoint(name)
        else:
            super().do_savepoint(connection, name)  # type: ignore[no-untyped-call]

    def do_release_savepoint(self, connection: Any, name: str) -> None:
        if isinstance(connection, JoinedConnection):
            connection.release_savepoint(name)
        else:
            super().do_release_savepoint(connection, name)  # type: ignore[no-untyped-call]

    def do_rollback_to_savepoint(self, connection: Any, name: str) -> None:
        if isinstance(connection, JoinedConnection):
            connection.roll_back_to_savepoint(name)
        else:
            super().do_rollback_to_savepoint(connection, name)  # type: ignore[no-untyped-call]


def _engine_for(link: Link) -> Engine:
    """Return an engine that only provides the dialect and the compiled statements for the link's server."""
    if (engine := _engines.get((link.driver, link.server))) is None:
        dialect = _Dialect(dbapi=link.driver, paramstyle="format")
        engine = Engine(NullPool(_refuse_connection), dialect, URL.create("mysql", database=link.server.database))
        dialect.initialize(Connection(engine, link))
        if len(_engines) >= _MAX_ENGINES:
            _engines.clear()
        _engines[link.driver, link.server] = _listen_for_deadlocks(engine)
    return engine


def _refuse_connection() -> NoReturn:
    raise NotAllowed("another connection would not commit with the exactly_once task: use tx.connection")


def _listen_for_deadlocks(engine: Engine) -> Engine:
    """A deadlock ends the transaction. `once` must get that error to repeat the call, even if the function hides it."""

    def note(context: ExceptionContext) -> None:
        error = context.sqlalchemy_exception
        if error is not None and errno_of(error) == DEADLOCK and isinstance(context.connection, TaskConnection):
            context.connection.link.fail(error)

    event.listen(engine, "handle_error", note)
    return engine

"""The argument `tx` for a Celery task with `exactly_once=True` that is called eagerly, as with `task.apply()` in tests.

An eager call has no result to store. It gets an ordinary transaction in the caller's thread, which neither detects
duplicates nor guards against writes through other connections.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import Connection, NullPool, create_engine, event
from sqlalchemy.orm import Session

from orbit.runtime.settings import SettingsError
from receiver.celery.sending.own_connection import get_pool
from receiver.core.handler.autoflush import autoflush
from receiver.core.handler.binding import Connect, SessionBinding
from receiver.core.handler.binds import bind_of
from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.statements import Parameters, execute_statement, fetch_rows, queue_statement
from receiver.core.handler.values import expand_lists, has_list
from receiver.core.records import locks
from receiver.django.installed import database_alias, is_django_app_configured

if TYPE_CHECKING:
    from sqlalchemy import Engine, Executable
    from sqlalchemy.orm import SessionTransaction

    from receiver.core.handler.transaction import SyncTransaction

_NO_PARAMETERS: Final[Mapping[str, Any]] = {}
_OPEN_TRANSACTION: Final[ContextVar[EagerTransaction | None]] = ContextVar("receiver_celery_eager_tx", default=None)


class EagerTransaction:
    """Has the same attributes and methods as `SyncTransaction`, which the task gets in a worker."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        # With "rollback_only", the session's `commit()` only flushes, so that `open_transaction` alone commits.
        self.session = _SavepointSession(connection, join_transaction_mode="rollback_only", expire_on_commit=False)
        self._sessions: list[Session] = [self.session]

    def execute(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> int:
        self._flush()
        return execute_statement(self.connection, statement, parameters)

    def execute_later(
        self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS, *, must_match: bool = False
    ) -> None:
        self._flush()
        queue_statement(self.connection, statement, parameters, None, must_match=must_match)

    def fetch(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> list[tuple[Any, ...]]:
        self._flush()
        return fetch_rows(self.connection, statement, parameters)

    def lock(self, name: str) -> None:
        execute_statement(self.connection, locks.lock_name(name), _NO_PARAMETERS)

    @contextmanager
    def join(self, factory: Callable[[], Session]) -> Iterator[Session]:
        """The session's commits are savepoints, and its `after_commit` listeners do not wait."""
        session = factory()
        binding = _EagerJoin(self.connection, bind_of(session), self._sessions)
        with binding.applied(), ExitStack() as binding.closing:
            binding.cover(session, factory)
            yield session

    def _flush(self) -> None:
        autoflush(self._sessions)


class _EagerJoin(SessionBinding):
    """Gives a connection to all sessions that choose `engine`. They are in `sessions` until `closing` closes them."""

    closing: ExitStack

    def __init__(self, connection: Connection, engine: Engine | Connection, sessions: list[Session]) -> None:
        self._connection, self._engine, self._sessions = connection, engine, sessions

    def can_cover(self, session: Session, engine: object) -> bool:
        return engine is self._engine

    def cover(self, session: Session, source: object) -> None:
        if session not in self._sessions:
            self._sessions.append(session)
            self.closing.callback(self._sessions.remove, session)
            self.closing.callback(setattr, session, "join_transaction_mode", session.join_transaction_mode)
            self.closing.callback(session.close)
            session.join_transaction_mode = "create_savepoint"

    def connect(
        self, transaction: SessionTransaction, default_connect: Connect, bind: Engine | Connection, options: Any
    ) -> Connection:
        if bind is not self._engine:
            return default_connect(bind, options)
        self.cover(transaction.session, None)
        return default_connect(self._connection, options)


class _SavepointSession(Session):
    def begin(self, nested: bool = False) -> Any:
        """Begin a savepoint, whatever `nested` says, because the transaction is already open. A worker does the same.

        SQLAlchemy would only send the SAVEPOINT with the session's next statement. Asking for the connection sends it
        now, so that a rollback also undoes what the task writes with `tx.execute`.
        """
        savepoint = super().begin(nested=True)
        self.connection()
        return savepoint


@contextmanager
def open_transaction() -> Iterator[EagerTransaction | SyncTransaction | None]:
    """Yield a transaction, and commit it unless the block raises. Yield None in tests that have no MySQL.

    Inside another eager call, this is a savepoint in the transaction that is already open. The same goes for a call
    inside a result function.
    """
    call = CURRENT_CALL.get()
    # Another connection would wait for the caller's locks.
    if (outer := _OPEN_TRANSACTION.get()) is not None:
        with outer.session.begin_nested():
            yield outer
        return
    if call is not None:
        with call.session.sync_session.begin_nested():
            yield call.sync_transaction
        return
    with ExitStack() as stack:
        if (engine := _engine_of_django(stack) if is_django_app_configured() else _own_engine()) is None:
            yield None
            return
        event.listen(engine, "do_execute", _execute)
        event.listen(engine, "do_executemany", _execute_one_by_one)
        tx = EagerTransaction(stack.enter_context(engine.begin()))
        stack.callback(_OPEN_TRANSACTION.reset, _OPEN_TRANSACTION.set(tx))
        with closing(tx.session):
            yield tx
            tx.session.commit()


def _execute(cursor: Any, statement: str, parameters: Any, _context: object) -> bool:
    """Run a statement in SQLAlchemy's place, because the driver would write an `ExpandedList` as a string."""
    cursor.execute(*expand_lists(statement, parameters))
    return True


def _execute_one_by_one(cursor: Any, statement: str, rows: Sequence[Any], _context: object) -> bool:
    """Run what the driver cannot format: an upsert's UPDATE clause, or a list. Return whether it has run."""
    if "DUPLICATE" not in statement.upper() and not any(map(has_list, rows)):
        return False
    cursor.rowcount = sum(cursor.execute(*expand_lists(statement, parameters)) for parameters in rows)
    return True


def _own_engine() -> Engine | None:
    """Return an engine for the database to which Celery's tasks are sent, or None if no setting names one."""
    try:
        connect = get_pool()._connect  # noqa: SLF001 - a connection that never joins the pool
    except SettingsError:
        return None
    return create_engine("mysql+pymysql://", creator=connect, poolclass=NullPool, isolation_level="READ COMMITTED")


def _engine_of_django(stack: ExitStack) -> Engine | None:
    """Use Django's connection, so that `tx` sees the rows of a TestCase, and rolls back with it."""
    from django.db import connections
    from django.db.transaction import atomic

    connection: Any = connections[database_alias()]
    if connection.vendor != "mysql":
        return None
    stack.enter_context(atomic(database_alias()))
    borrowed = _BorrowedConnection(connection.connection)
    return create_engine("mysql+mysqldb://", module=connection.Database, creator=lambda: borrowed, poolclass=NullPool)


class _BorrowedConnection:
    """Django's driver connection, as SQLAlchemy gets it. Only Django may commit it, roll it back or close it."""

    def __init__(self, connection: object) -> None:
        self._connection = connection

    def __getattr__(self, name: str) -> object:
        return (lambda: None) if name in {"commit", "rollback", "close"} else getattr(self._connection, name)

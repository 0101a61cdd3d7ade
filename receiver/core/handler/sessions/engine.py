"""SQLAlchemy's engine, connection and session for a handler. They cannot connect, or end the event's transaction."""

from __future__ import annotations

import copy
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, NoReturn

from sqlalchemy import URL, Connection, Engine, event
from sqlalchemy.dialects.mysql.aiomysql import MySQLDialect_aiomysql
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool

from receiver.core.handler.mistakes import JOIN_INSTEAD
from receiver.core.handler.sql.dbapi import GuardedConnection
from receiver.core.handler.sql.errors import on_error
from receiver.core.handler.sql.guard import WHY_NO_COMMIT, NotAllowed
from receiver.core.handler.sql.queued import OPTION, Queued
from receiver.core.handler.transaction import OnlyAsync

if TYPE_CHECKING:
    from sqlalchemy.orm import SessionTransaction

QUEUED_FLUSH: Final[ContextVar[tuple[GuardedConnection, Queued] | None]] = ContextVar("receiver_flush", default=None)
"""Set while a session is flushed by code that cannot wait. The statements of that flush are then queued."""

_FLUSH_FIRST: Final = (
    "execute_later() cannot wait for the session's flush, which needs an answer, such as a new row's id:"
    " call `await session.flush()` first, or use execute()"
)

_NOT_COPIED: Final = frozenset({"isolation_level", "compiled_cache"})


def create_engine(dbapi: GuardedConnection, database: str | None) -> AsyncEngine:
    """Create an engine that only provides the dialect for this server. It cannot open a connection."""

    def refuse_connection() -> NoReturn:
        raise NotAllowed("another connection would not commit with the event: use transaction.connection")

    dialect = _Dialect(dbapi=MySQLDialect_aiomysql.import_dbapi())
    engine = Engine(NullPool(refuse_connection), dialect, URL.create("mysql+aiomysql", database=database))
    dialect.initialize(Connection(engine, dbapi))
    event.listen(engine, "handle_error", on_error)
    return AsyncEngine(engine)


def create_connection(engine: AsyncEngine, dbapi: GuardedConnection) -> Connection:
    connection = _Connection(engine.sync_engine, dbapi)
    connection.dbapi = dbapi
    connection.begin()
    return connection


def with_options_of(replaced: Engine, ours: Engine) -> Engine:
    """Copy our engine, with those options of another that decide which rows and values a statement has."""
    dialect: Any = copy.copy(ours.dialect)
    vars(dialect).pop("_type_memos", None)  # it has the converters that were made with our JSON functions
    for name in ("_json_serializer", "_json_deserializer"):
        setattr(dialect, name, getattr(replaced.dialect, name))
    options = {name: value for name, value in replaced.get_execution_options().items() if name not in _NOT_COPIED}
    return Engine(ours.pool, dialect, ours.url, execution_options=options, hide_parameters=replaced.hide_parameters)


def create_session(connection: AsyncConnection, dbapi: GuardedConnection) -> AsyncSession:
    session = AsyncSession(
        connection,
        sync_session_class=_Session,
        join_transaction_mode="rollback_only",
        expire_on_commit=False,
    )
    assert isinstance(session.sync_session, _Session)
    session.sync_session.dbapi = dbapi
    dbapi.guard.unflushed = session.sync_session.unflushed
    Session.begin(session.sync_session)  # the base class's method, because `_Session.begin` would set a savepoint
    return session


def is_handler_connection(connection: Connection) -> bool:
    return isinstance(connection, _Connection)


def is_handler_session(session: Session) -> bool:
    return isinstance(session, _Session)


class _Context(MySQLDialect_aiomysql.execution_ctx_cls):  # type: ignore[misc, valid-type]
    queued: Queued | None = None
    is_queued_flush = False
    _new_keys: Any = None

    def pre_exec(self) -> None:
        super().pre_exec()
        # Until now, SQLAlchemy may have run queries for defaults in this context, and those needed their answers.
        self.queued = self.execution_options.get(OPTION)
        if self.queued is None and (flush := QUEUED_FLUSH.get()) is not None:
            dbapi, queued = flush
            if not self.is_crud or self._needs_new_id:
                dbapi.refuse(_FLUSH_FIRST)
            # The session checks that an UPDATE has found its row. That can only be done when the answer has come.
            self.queued, self.is_queued_flush = copy.copy(queued), True
            self.queued.must_match = self.isupdate

    def post_exec(self) -> None:
        super().post_exec()
        if self.is_queued_flush:
            self.cursor.rowcount = len(self.compiled_parameters)

    def get_lastrowid(self) -> Any:
        # SQLAlchemy asks once by itself, to build `inserted_primary_key_rows`.
        if not (self.isinsert and self.compiled.postfetch_lastrowid and self._new_keys is None):
            self._note_use_of_new_id()
        return super().get_lastrowid()

    @property
    def inserted_primary_key_rows(self) -> Any:
        self._note_use_of_new_id()
        return super().inserted_primary_key_rows if self._new_keys is None else self._new_keys

    @inserted_primary_key_rows.setter
    def inserted_primary_key_rows(self, rows: Any) -> None:
        self._new_keys = rows

    def _note_use_of_new_id(self) -> None:
        """Code can keep a new row's id, which would point to nothing if a neighbour's failure undid the row."""
        if isinstance(dbapi := getattr(self.root_connection, "dbapi", None), GuardedConnection):
            dbapi.leave_batch()

    @property
    def _needs_new_id(self) -> bool:
        column = self.compiled.statement.table.autoincrement_column if self.isinsert else None
        return column is not None and any(row.get(column.key) is None for row in self.compiled_parameters)


class _Dialect(MySQLDialect_aiomysql):
    supports_statement_cache = True
    execution_ctx_cls = _Context

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        if context is None or context.queued is None:
            cursor.execute(statement, parameters)
        else:
            cursor.execute_later(statement, parameters, context.queued)

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        self.do_execute(cursor, statement, None, context)

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        if context is None or context.queued is None:
            super().do_executemany(cursor, statement, parameters, context)
        else:
            cursor.executemany_later(statement, parameters, context.queued)

    def do_rollback_to_savepoint(self, connection: Any, name: str) -> None:
        # Once MySQL's transaction is over, so is any savepoint that the handler has left open, and nothing is sent.
        if not connection.dbapi.is_reporting_outcome:
            super().do_rollback_to_savepoint(connection, name)  # type: ignore[no-untyped-call]


def _only_async(name: str) -> property:
    """Return a property that raises OnlyAsync, by which `running` recognises a wrapper that should be async."""

    def refuse(self: _RefusesToEnd) -> NoReturn:
        error = OnlyAsync(f"only the session or connection of an async handler has {name}")
        if self.dbapi.is_used_by_thread and self.dbapi.on_loop:
            # A wrapper has taken this object in its thread, and its coroutine now uses it on the event loop. That may
            # catch the error, so record it too.
            self.dbapi.fail(error)
        raise error

    return property(refuse)


class _RefusesToEnd:
    dbapi: GuardedConnection

    run_sync = _only_async("run_sync")
    stream = _only_async("stream")
    stream_scalars = _only_async("stream_scalars")
    sync_connection = _only_async("sync_connection")
    sync_session = _only_async("sync_session")

    def commit(self) -> NoReturn:
        self.dbapi.refuse(f"commit() is refused, because {WHY_NO_COMMIT}. {JOIN_INSTEAD}")

    def rollback(self) -> NoReturn:
        self.dbapi.refuse(f"rollback() is refused, because {WHY_NO_COMMIT}. {JOIN_INSTEAD}")

    def close(self) -> NoReturn:
        self.dbapi.close()  # always refuses


class _Connection(_RefusesToEnd, Connection):
    pass


class _Session(_RefusesToEnd, Session):
    _beginning = False

    def begin(self, nested: bool = False) -> SessionTransaction:
        """Set a savepoint, also for `begin()`: the event's transaction has begun, and must outlast the block."""
        transaction = super().begin(nested=True)
        # Send SAVEPOINT now. The session would delay it until its own first statement, so that a rollback would miss
        # earlier statements of `transaction.execute`.
        self._beginning = True
        try:
            self.connection()
        finally:
            self._beginning = False
        return transaction

    def unflushed(self) -> frozenset[int] | None:
        """Return the ids of the objects with unwritten changes, or None while `begin` sets its savepoint."""
        return None if self._beginning else frozenset(map(id, (*self.new, *self.dirty, *self.deleted)))

    def add(self, instance: object, *arguments: Any, **options: Any) -> None:
        if self.dbapi.ended:
            # The handler has ended, so nothing will flush this object.
            self.dbapi.on_late()
        super().add(instance, *arguments, **options)

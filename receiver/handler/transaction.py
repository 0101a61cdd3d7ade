"""What a handler gets: SQLAlchemy's own connection and session, which can do everything but end the transaction."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import cache, cached_property, lru_cache
from inspect import CORO_CREATED, getcoroutinestate
from types import CoroutineType, MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeAlias

from sqlalchemy import URL, Connection, Engine, TextClause, event, text
from sqlalchemy.dialects.mysql.aiomysql import MySQLDialect_aiomysql
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool
from sqlalchemy.types import NullType
from sqlalchemy.util import greenlet_spawn

from receiver.handler.dbapi import GuardedConnection, Listed
from receiver.handler.errors import on_error
from receiver.handler.guard import ENDS, NotAllowed

if TYPE_CHECKING:
    from sqlalchemy import CursorResult, Executable

    from orbit.mysql import transaction as mysql
    from orbit.mysql.connection.session import Application

Parameters: TypeAlias = Mapping[str, Any] | Sequence[Mapping[str, Any]]

_NONE: Final[Mapping[str, Any]] = MappingProxyType({})
_FLUSHES: Final = 100
"""A listener of a flush can make new changes. `Session.commit` flushes this often."""
_ENGINES_MOST: Final = 32
_engines: Final[dict[Application, AsyncEngine]] = {}
"""They have no connections, only a dialect that knows its server, and the cache of compiled statements."""


class Transaction:
    """The transaction of one event. Use it only in the function that got it, and do not commit it."""

    def __init__(self, call: Call) -> None:
        self._call = call

    @property
    def connection(self) -> AsyncConnection:
        """SQLAlchemy Core in this transaction."""
        return self._call.connection

    @property
    def session(self) -> AsyncSession:
        """An ORM session in this transaction. It is new for each event, and is flushed when the handler returns."""
        return self._call.session

    async def execute(self, statement: str | Executable, parameters: Parameters = _NONE) -> int:
        """Run a text with parameters such as `:name`, or an expression. Return how many rows it inserted or found.

        If MySQL refuses it outside of a savepoint, the event is not stored, even if you catch the error.
        """
        return (await greenlet_spawn(self._call.execute, statement, parameters)).rowcount

    async def fetch(self, statement: str | Executable, parameters: Parameters = _NONE) -> list[tuple[Any, ...]]:
        """Run a query like `execute`, and return its rows."""
        result = await greenlet_spawn(self._call.execute, statement, parameters)
        return [tuple(row) for row in result] if result.returns_rows else []


class Call:
    """The objects for one call of a handler. Each call has new ones, so that nothing passes to the next event."""

    def __init__(self, engine: AsyncEngine, dbapi: GuardedConnection) -> None:
        self._engine = engine
        self._connection = _Connection(engine.sync_engine, dbapi)
        self._connection.dbapi = dbapi
        self._connection.begin()
        self.dbapi = dbapi
        self.coroutines: list[CoroutineType[Any, Any, Any]] = []
        self.transaction: Transaction = self._watched(Transaction, self)

    @cached_property
    def connection(self) -> AsyncConnection:
        connection: AsyncConnection = self._watched(AsyncConnection, self._engine, self._connection)
        return connection

    @cached_property
    def session(self) -> AsyncSession:
        session: AsyncSession = self._watched(
            AsyncSession,
            self.connection,
            sync_session_class=_Session,
            join_transaction_mode="rollback_only",
            expire_on_commit=False,
        )
        assert isinstance(session.sync_session, _Session)
        session.sync_session.dbapi = self.dbapi
        return session

    def execute(self, statement: str | Executable, parameters: Parameters) -> CursorResult[Any]:
        rows = [parameters] if isinstance(parameters, Mapping) else parameters
        parameters = [{name: _value(statement, name, value) for name, value in row.items()} for row in rows]
        try:
            return self._connection.execute(_text(statement) if isinstance(statement, str) else statement, parameters)
        except DBAPIError as error:
            if not self._connection.in_nested_transaction():
                self.dbapi.fail(error)
            raise

    async def flush(self) -> None:
        """Write what the handler has left in its session. A cancellation closes the connection."""
        if "session" not in vars(self) or self.dbapi.failure is not None:
            return
        session = self.session.sync_session
        if not session.is_active:
            self.dbapi.rollback()
            return
        for _ in range(_FLUSHES):
            if not (session.new or session.dirty or session.deleted):
                return
            await self.session.flush()
        self.dbapi.refuse("each flush of the session makes new changes")

    def end(self) -> Exception | None:
        """Accept no more statements. Return why the event must not be stored, or None."""
        self.dbapi.end()
        for coroutine in self.coroutines:
            if getcoroutinestate(coroutine) == CORO_CREATED:
                self.dbapi.fail(NotAllowed(f"{coroutine.__qualname__}() was called without await"))
                coroutine.close()
        if "session" in vars(self):
            if self.session.new or self.session.dirty or self.session.deleted:
                self.dbapi.fail(NotAllowed("the session was changed after the handler had returned: await every task"))
            self.session.expunge_all()
        return self.dbapi.failure

    def _watched(self, kind: type, *arguments: Any, **options: Any) -> Any:
        made = _watching(kind)(*arguments, **options)
        made.coroutines = self.coroutines
        return made


async def begin_call(transaction: mysql.Transaction) -> Call:
    """Prepare a call of a handler. Only the first one of a connection asks the server anything. Safe to cancel."""
    application = await transaction.application()
    dbapi = GuardedConnection(transaction, application)
    if application not in _engines:
        engine = await greenlet_spawn(_engine, dbapi, application.database)
        if len(_engines) >= _ENGINES_MOST:
            _engines.clear()
        _engines[application] = engine
    return Call(_engines[application], dbapi)


def _engine(dbapi: GuardedConnection, database: str | None) -> AsyncEngine:
    def another() -> NoReturn:
        raise NotAllowed("another connection would not commit with the event: use transaction.connection")

    dialect = MySQLDialect_aiomysql(dbapi=MySQLDialect_aiomysql.import_dbapi())
    engine = Engine(NullPool(another), dialect, URL.create("mysql+aiomysql", database=database))
    dialect.initialize(Connection(engine, dbapi))
    event.listen(engine, "handle_error", on_error)
    return AsyncEngine(engine)


class _NeverEnds:
    dbapi: GuardedConnection

    def commit(self) -> NoReturn:
        self.dbapi.commit()

    def rollback(self) -> NoReturn:
        self.dbapi.refuse(f"rollback() is refused, because {ENDS}")

    def close(self) -> NoReturn:
        self.dbapi.close()


class _Connection(_NeverEnds, Connection):
    pass


class _Session(_NeverEnds, Session):
    pass


@cache
def _watching(kind: type) -> type:
    """Return a subclass that notes the coroutines of its methods that change what is stored.

    After a forgotten `await`, Python only prints a warning, and the event would be acknowledged without its row.
    """

    def noting(method: Callable[..., Any]) -> Callable[..., Any]:
        def call(self: Any, /, *arguments: Any, **options: Any) -> Any:
            self.coroutines.append(coroutine := method(self, *arguments, **options))
            return coroutine

        return call

    names = ("execute", "exec_driver_sql", "run_sync", "merge", "delete", "commit", "rollback")
    return type(kind.__name__, (kind,), {name: noting(getattr(kind, name)) for name in names if hasattr(kind, name)})


@lru_cache(maxsize=256)
def _text(statement: str) -> TextClause:
    return text(statement)


def _value(statement: str | Executable, name: str, value: object) -> object:
    """Apply two rules of `execute` that SQLAlchemy lacks: a list fills `IN (:ids)`, and a string's times are UTC."""
    if isinstance(statement, str) and isinstance(value, datetime) and value.tzinfo is not None:
        return value.astimezone(UTC)
    if isinstance(value, list | tuple | range) and _takes_list(statement, name):
        return Listed([_value(statement, name, one) for one in value])
    return value


def _takes_list(statement: str | Executable, name: str) -> bool:
    clause = _text(statement) if isinstance(statement, str) else statement
    if not isinstance(clause, TextClause) or re.search(rf"\bIN\s*:{re.escape(name)}\b", clause.text, re.IGNORECASE):
        return False
    binds: Any = clause.get_children()
    untyped = any(one.key == name and isinstance(one.type, NullType) and not one.expanding for one in binds)
    if untyped and isinstance(statement, str) and re.search(rf"=\s*:{re.escape(name)}\b", statement):
        raise NotAllowed("a list is not one value: for a JSON column, pass JSON text, or use the column's table")
    return untyped

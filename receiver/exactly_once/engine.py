"""SQLAlchemy's engine, connection and session on a `Link`. They cannot connect, or end the transaction."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NoReturn

from sqlalchemy import URL, Connection, Engine, NullPool
from sqlalchemy.dialects.mysql.mysqldb import MySQLDialect_mysqldb
from sqlalchemy.orm import Session

from receiver.core.handler.sql.guard import NotAllowed
from receiver.exactly_once.link import CANNOT_END, Link

if TYPE_CHECKING:
    from sqlalchemy.orm import SessionTransaction

    from orbit.mysql.connection.application import Server

_MAX_ENGINES: Final = 32
_engines: Final[dict[tuple[object, Server], Engine]] = {}


class TaskConnection(Connection):
    """The connection of `tx`."""

    def __init__(self, link: Link) -> None:
        super().__init__(_engine_for(link), link)
        self.link = link
        self.begin()

    def commit(self) -> NoReturn:
        self.link.refuse(CANNOT_END)

    rollback = close = commit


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


def _engine_for(link: Link) -> Engine:
    """Return an engine that only provides the dialect and the compiled statements for the link's server."""
    if (engine := _engines.get((link.driver, link.application))) is None:
        dialect = _Dialect(dbapi=link.driver, paramstyle="format")
        engine = Engine(NullPool(_refuse_connection), dialect, URL.create("mysql", database=link.application.database))
        dialect.initialize(Connection(engine, link))
        if len(_engines) >= _MAX_ENGINES:
            _engines.clear()
        _engines[link.driver, link.application] = engine
    return engine


def _refuse_connection() -> NoReturn:
    raise NotAllowed("another connection would not commit with the exactly_once task: use tx.connection")

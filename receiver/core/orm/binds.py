"""Finds out which engine a session of the application writes through, and where an engine leads.

A session can have several engines (binds), such as one for each model, or a primary and a replica.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, TableClause
from sqlalchemy.exc import DBAPIError, UnboundExecutionError

if TYPE_CHECKING:
    from sqlalchemy import Pool, PoolProxiedConnection

    from orbit.mysql.connection.application import Application, Server

ON_OTHER_SERVER: Final = (
    "an engine leads to a database with this one's name on another server. A replica lacks the latest rows: let your"
    " sessions choose the primary here. After a failover, give its URL an address that follows the primary, or name the"
    " new primary and restart. Use a really separate database outside of the block"
)

_SAMPLE_WRITE: Final = TableClause("receiver_receipts").update()
"""It is never executed. The `RoutingSession` of SQLAlchemy's documentation would send an INSERT to a replica."""
_OTHER_SERVER_KEPT_S: Final = 1.0
"""An engine's address can move to our server at any time. But one for a replica should not connect for each result."""


class AmbiguousBind(TypeError):
    """A session has no default engine, and has either several other engines or none."""


class Destination(NamedTuple):
    """Where the connections of an engine lead, compared with the receiver's, and how they isolate transactions."""

    is_our_server: bool
    has_our_name: bool
    isolation_level: str = ""
    """As SQLAlchemy names it, so it can be AUTOCOMMIT."""

    @property
    def may_follow_failover(self) -> bool:
        """Whether only the server is another, as it is until an address has moved to the new primary."""
        return self.has_our_name and not self.is_our_server


class _Answer(NamedTuple):
    destination: Destination
    compared_with: Application | Server
    asked_at: float


_answers: Final[WeakKeyDictionary[Engine, _Answer]] = WeakKeyDictionary()


def bind_of(session: Any) -> Engine | Connection:
    """Return the session's default engine, or else its only one. Raises AmbiguousBind."""
    try:
        bind = bind_for_write(session, _SAMPLE_WRITE)
    except UnboundExecutionError:
        binds = declared_binds(session)
        if len(set(binds.values())) != 1:
            raise AmbiguousBind(
                "cannot tell the session's engine; give it the one for the receiver's database as `bind`"
            ) from None
        (bind,) = set(binds.values())
    return bind


def bind_for_write(session: Any, statement: object, mapper: object = None) -> Engine | Connection:
    """Return the engine that the session would choose during a flush. Many only recognise a write by `_flushing`."""
    was_flushing, session._flushing = session._flushing, True  # noqa: SLF001 - SQLAlchemy's recipe reads it
    try:
        bind: Engine | Connection = session.get_bind(mapper=mapper, clause=statement)
    finally:
        session._flushing = was_flushing  # noqa: SLF001
    return bind


def declared_binds(session: Any) -> Mapping[object, Engine | Connection]:
    """Return the session's `binds`, for which SQLAlchemy 2.0 has no public attribute."""
    binds: Mapping[object, Engine | Connection]
    binds = session.binds if hasattr(session, "binds") else session._Session__binds  # noqa: SLF001
    return binds


def known_destination(engine: Engine, ours: Application | Server) -> Destination | None:
    """Return what `destination_of` would, if that needs no connection."""
    if engine.dialect.name != "mysql":
        return Destination(is_our_server=False, has_our_name=False)
    answer = _answers.get(engine)
    if answer is None or answer.compared_with != ours:  # after a failover, ours is another server
        return None
    has_expired = answer.destination.may_follow_failover and monotonic() - answer.asked_at > _OTHER_SERVER_KEPT_S
    return None if has_expired else answer.destination


def destination_of(engine: Engine, ours: Application | Server) -> Destination:
    """Return the known destination, or else `ask_destination`."""
    return known_destination(engine, ours) or ask_destination(engine, ours)


def ask_destination(engine: Engine, ours: Application | Server) -> Destination:
    """Ask a connection of the engine, because one server can have several addresses. Raises SQLAlchemy's errors.

    This blocks, or needs a greenlet if the engine is async. The answer is kept.
    """
    destination = None
    with connection_of(engine, engine.pool) as pooled:
        try:
            destination = _ask(pooled, engine, ours)
        except engine.dialect.loaded_dbapi.Error:
            pooled.invalidate()
    if destination is None or destination.may_follow_failover:
        # The pool can still have connections to a former primary. It is the application's, so it is left as it is.
        pool = engine.pool.recreate()
        try:
            with connection_of(engine, pool) as new:
                destination = _ask(new, engine, ours)
        finally:
            pool.dispose()
    _answers[engine] = _Answer(destination, ours, monotonic())
    return destination


@contextmanager
def connection_of(engine: Engine, pool: Pool) -> Iterator[PoolProxiedConnection]:
    """Yield a bare connection, whose queries no listener takes for the application's. Raises SQLAlchemy's errors."""
    driver_error = engine.dialect.loaded_dbapi.Error
    try:
        with closing(pool.connect()) as connection:
            yield connection
    except driver_error as error:
        raise DBAPIError.instance(None, None, error, driver_error) from error


def _ask(connection: PoolProxiedConnection, engine: Engine, ours: Application | Server) -> Destination:
    from orbit.mysql.connection.session import SERVER_ID  # a process that only sends tasks needs no driver of ours

    with closing(connection.cursor()) as cursor:
        cursor.execute(f"SELECT {SERVER_ID}, DATABASE(), IF(@@autocommit, 'AUTOCOMMIT', @@transaction_isolation)")
        ((server, database, level),) = cursor.fetchall()
    level = engine.get_execution_options().get("isolation_level", level)
    return Destination(server == ours.server_id, database == ours.database, level)

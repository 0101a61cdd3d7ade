"""`join`: a block in which the application's own SQLAlchemy engines use the transaction of a handler or of `tx`.

In it, an engine for the receiver's database hands out a `JoinedConnection`, to sessions and to any other code. A
session keeps its class, its listeners and its other engines. No row is read until it runs a statement, so `lock` can
still come first.
"""

from __future__ import annotations

from contextlib import ExitStack
from functools import cache, partial, wraps
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, cast

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.util import greenlet_spawn
from sqlalchemy.util.concurrency import in_greenlet

from receiver.core.handler.sessions import pool_events
from receiver.core.handler.sessions.engine import is_handler_session
from receiver.core.handler.sessions.engine_settings import require_same_settings
from receiver.core.handler.sessions.joined_connection import LentConnection
from receiver.core.handler.sessions.joined_dbapi import JoinedConnection
from receiver.core.handler.sql.dbapi import is_own_query, own_queries
from receiver.core.handler.sql.guard import Advice
from receiver.core.orm.binding import SessionBinding, active_binding
from receiver.core.orm.binds import (
    ON_OTHER_SERVER,
    Destination,
    ask_destination,
    bind_of,
    destination_of,
    known_destination,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from sqlalchemy import Pool

    from receiver.core.handler.sessions.joined_call import JoinedCall

S = TypeVar("S")

_NO_FACTORY: Final = (
    "join() takes what makes your sessions: a sessionmaker, a scoped_session, an async form of these, or a function"
)
_NEEDS_THREAD: Final = (
    "a blocking session cannot join on the event loop: use a plain function, or pass an async_sessionmaker"
)
_NEEDS_ASYNC_WITH: Final = "an async session joins with `async with`, and a blocking one with `with`"
_OTHER_DATABASE: Final = (
    "the joined session's engine does not lead to the receiver's database, so its rows cannot commit with the others"
)
_POINT_AT_PRIMARY: Final = "give its URL an address that follows the primary, or name the new primary and restart"
_OTHER_SERVER: Final = (
    f"the joined session's engine leads to another server than the receiver's database: {_POINT_AT_PRIMARY}"
)
_CANNOT_CONNECT: Final = Advice(f"the joined session's engine cannot connect. After a failover, {_POINT_AT_PRIMARY}")
_LEFT_OPEN: Final = "a connection has uncommitted rows at the end of the `join` block: call its commit() or rollback()"


class Join(SessionBinding):
    """The sessions of one block. A block inside of another shares it."""

    def __init__(self, call: JoinedCall) -> None:
        self.call = call
        self.sessions: list[Session] = []
        self._connections: dict[JoinedConnection, Session | None] = {}
        """The open ones, each with the session that has taken it from its engine."""
        self._used_pools: set[Pool] = set()
        self._registries: set[scoped_session[Any] | async_scoped_session[Any]] = set()
        self._from_factories: set[Session] = set()

    def has_uncommitted_rows(self, session: Session) -> bool:
        return any(joined.has_uncommitted_rows for joined, owner in self._connections.items() if owner is session)

    def can_cover(self, session: Session, engine: object) -> bool:
        return isinstance(engine, Engine) and self._is_ours(engine)

    def cover(self, session: Session, source: object) -> None:
        if isinstance(source, scoped_session | async_scoped_session):
            self._registries.add(source)
        self._from_factories.add(session)
        self._add(session)

    def check_default_engine(self, session: Session) -> None:
        """Fail the event unless a factory's session leads to our database. Needs a greenlet for an async engine."""
        engine, dbapi = _default_engine(session), self.call.dbapi
        if engine is None or engine.pool is self.call.sync_engine.pool:  # as for `transaction.connection`
            return
        destination = known_destination(engine, dbapi.application)
        if destination is None or (destination.has_our_name and not self._is_our_database(destination)):
            try:
                with own_queries():
                    destination = ask_destination(engine, dbapi.application)
            except DBAPIError as error:
                if error.orig is not None:
                    error.orig.add_note(_CANNOT_CONNECT)
                raise
        if not self._is_our_database(destination):
            dbapi.refuse(_OTHER_SERVER if destination.has_our_name else _OTHER_DATABASE)

    def lend(self, engine: Engine) -> JoinedConnection | None:
        """Return a connection in the event's transaction, or None if the engine keeps its own."""
        dbapi = self.call.dbapi
        # Blocking code on the event loop could not wait for our connection.
        cannot_wait = dbapi.on_loop and not in_greenlet()
        if cannot_wait or is_own_query() or engine.pool is self.call.sync_engine.pool:
            return None
        if not self._is_ours(engine):
            for session in self._from_factories:
                if _default_engine(session) is engine:  # it can depend on what the block has set, such as a tenant
                    self.check_default_engine(session)
        destination = self._destination(engine)  # that check can find that its address has just moved
        if not self._is_our_database(destination):
            if destination.has_our_name:
                dbapi.refuse(ON_OTHER_SERVER)
            return None
        joined: JoinedConnection = self.call.open_joined(destination.isolation_level)
        self._connections[joined] = None
        joined.on_close = partial(self._take_back, engine.pool, joined)
        if engine.pool not in self._used_pools:
            self._used_pools.add(engine.pool)
            pool_events.connect(engine.pool, joined)
        pool_events.check_out(engine.pool, joined)
        require_same_settings(engine, dbapi, may_have_changed=joined.has_left_settings_out)
        return joined

    def _take_back(self, pool: Pool, joined: JoinedConnection) -> None:
        self._connections.pop(joined, None)
        if not self.call.dbapi.ended:
            pool_events.check_in(pool, joined)

    def on_begin(self, session: Session, connection: LentConnection) -> None:
        if session.bind is connection:  # its transaction and its end are then the caller's
            self.call.commit_listeners.watch(session)
        else:
            self._connections[connection.joined] = session
            self._add(session)

    def close(self, *, has_raised: bool) -> None:
        """Close all sessions and connections, so that none keeps ours. This undoes what they have not committed."""
        with ExitStack() as stack:
            stack.callback(self._close_connections, has_raised=has_raised)
            stack.callback(self.clear_registries)
            for session in self.sessions:
                stack.callback(session.close)

    def _close_connections(self, *, has_raised: bool) -> None:
        for joined in list(self._connections):
            if joined.has_uncommitted_rows and not has_raised:
                self.call.dbapi.fail_with(_LEFT_OPEN)
            joined.close()

    def _add(self, session: Session) -> None:
        if session not in self.sessions:
            self.sessions.append(session)
            self.call.commit_listeners.watch(session)

    def _is_ours(self, engine: Engine) -> bool:
        return self._is_our_database(self._destination(engine))

    def _destination(self, engine: Engine) -> Destination:
        with own_queries():  # an engine's first connection examines the server
            return destination_of(engine, self.call.dbapi.application)

    def _is_our_database(self, destination: Destination) -> bool:
        # Each server of an OceanBase cluster has its own id.
        return destination.has_our_name and (destination.is_our_server or self.call.dbapi.is_oceanbase)

    def clear_registries(self) -> None:
        """Do what `remove()` does. Nobody else would, because the scope's thread, task or app context ends."""
        for scoped in self._registries:
            if scoped.registry.has():
                _blocking(scoped()).close()
                scoped.registry.clear()


class JoinBlock(Generic[S]):
    """What `transaction.join` returns. It yields a session from the factory, and closes it at the end."""

    def __init__(self, call: JoinedCall, factory: Callable[[], S], *, defer_listeners: bool) -> None:
        _hook_into_engines()
        self._call, self._factory, self._defers_listeners = call, factory, defer_listeners
        self._stack = ExitStack()
        self._close: Callable[..., object] = lambda **_: None
        self._sessions: Callable[[], list[Session]] = list

    def __enter__(self) -> S:
        session = self._new_session()
        if isinstance(session, AsyncSession):
            self._call.dbapi.refuse(_NEEDS_ASYNC_WITH)
        if self._call.dbapi.on_loop:
            self._call.dbapi.refuse(_NEEDS_THREAD)
        join = self._begin(session)
        try:
            join.check_default_engine(_blocking(session))
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return session

    def __exit__(self, error_type: object, *_: object) -> None:
        with self._stack:
            self._end(has_raised=error_type is not None)

    async def __aenter__(self) -> S:
        """Safe to cancel, because a cancellation fails the event."""
        session = self._new_session()
        if not isinstance(session, AsyncSession):
            self._call.dbapi.refuse(_NEEDS_THREAD)
        join = self._begin(session)
        try:
            await greenlet_spawn(join.check_default_engine, _blocking(session))
        except BaseException as error:
            await self.__aexit__(type(error))
            raise
        return session

    async def __aexit__(self, error_type: object, *_: object) -> None:
        """Safe to cancel, because a cancellation fails the event."""
        with self._stack:
            await greenlet_spawn(self._end, has_raised=error_type is not None)

    def _new_session(self) -> S:
        dbapi = self._call.dbapi
        if dbapi.ended:
            dbapi.refuse_late_use()
        factory: object = self._factory
        session = factory() if callable(factory) else None
        if not isinstance(session, Session | AsyncSession) or is_handler_session(_blocking(session)):
            dbapi.refuse(_NO_FACTORY)
        return cast("S", session)

    def _begin(self, session: Any) -> Join:
        session, join = _blocking(session), active_binding()
        if not isinstance(join, Join) or join.call is not self._call:
            join = Join(self._call)
            self._stack.enter_context(join.applied())
            self._call.joins.append(join)
            self._stack.callback(self._call.joins.remove, join)
            self._sessions, self._close = lambda: join.sessions, join.close
        elif session not in join.sessions:  # a scoped session can be that of the outer block
            self._sessions, self._close = lambda: [session], lambda **_: session.close()
        listeners = self._call.commit_listeners
        self._stack.callback(setattr, listeners, "is_deferring", listeners.is_deferring)
        listeners.is_deferring = self._defers_listeners
        join.cover(session, self._factory)
        return join

    def _end(self, *, has_raised: bool) -> None:
        self._call.before_closing(self._sessions(), has_raised=has_raised)
        self._close(has_raised=has_raised)


@cache
def _hook_into_engines() -> None:
    """SQLAlchemy has no event that lets us choose an engine's connection."""
    connect, raw_connection = Engine.connect, Engine.raw_connection

    @wraps(connect)
    def connect_or_join(self: Engine) -> Connection:
        if not isinstance(join := active_binding(), Join) or (joined := join.lend(self)) is None:
            return connect(self)
        return LentConnection(self, join.call.sync_engine, joined)

    @wraps(raw_connection)
    def raw_connection_or_join(self: Engine) -> Any:
        joined = join.lend(self) if isinstance(join := active_binding(), Join) else None
        return raw_connection(self) if joined is None else joined

    Engine.connect, Engine.raw_connection = connect_or_join, raw_connection_or_join  # type: ignore[method-assign]
    event.listen(Session, "after_begin", _on_begin)


def _on_begin(session: Session, _transaction: object, connection: Connection) -> None:
    if isinstance(connection, LentConnection) and isinstance(join := active_binding(), Join):
        join.on_begin(session, connection)


def _blocking(session: Any) -> Session:
    return session.sync_session if isinstance(session, AsyncSession) else cast("Session", session)


def _default_engine(session: Session) -> Engine | None:
    try:
        return bind_of(session).engine
    except Exception:  # noqa: BLE001 - the application's `get_bind` can need a model, a shard or a tenant
        return None

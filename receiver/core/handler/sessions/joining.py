"""`transaction.join`: a block in which the application's own SQLAlchemy sessions use the event's transaction.

Each session that chooses an engine for the receiver's database gets a `JoinedConnection` instead. The session keeps its
class, its listeners and its other engines. Nothing is sent until it runs a statement, so `lock` can still come first.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, cast

from sqlalchemy import Connection, Engine
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.util import greenlet_spawn

from receiver.core.handler.sessions.after_commit import WaitingListeners
from receiver.core.handler.sessions.engine import create_joined_connection, is_handler_session
from receiver.core.handler.sessions.joined_dbapi import JoinedConnection, Peers
from receiver.core.handler.sql.dbapi import own_queries
from receiver.core.handler.sql.guard import Advice
from receiver.core.orm.binding import Connect, SessionBinding, active_binding
from receiver.core.orm.binds import Destination, ask_destination, bind_of, destination_of, known_destination

if TYPE_CHECKING:
    from collections.abc import Callable

    from sqlalchemy.orm import SessionTransaction

    from receiver.core.handler.sessions.joined_call import JoinedCall

S = TypeVar("S")

_NO_FACTORY: Final = (
    "join() takes what makes your sessions: a sessionmaker, a scoped_session, an async form of these, or a function"
)
_NEEDS_THREAD: Final = (
    "a blocking session cannot join on the event loop: make the handler a plain function, or pass an async_sessionmaker"
)
_NEEDS_ASYNC_WITH: Final = "an async session joins with `async with`, and a blocking one with `with`"
_OTHER_DATABASE: Final = (
    "the joined session's engine does not lead to the receiver's database, so its rows cannot commit with the event"
)
_POINT_AT_PRIMARY: Final = "give its URL an address that follows the primary, or name the new primary and restart"
_OTHER_SERVER: Final = (
    f"the joined session's engine leads to another server than the receiver's database: {_POINT_AT_PRIMARY}"
)
_CANNOT_CONNECT: Final = Advice(f"the joined session's engine cannot connect. After a failover, {_POINT_AT_PRIMARY}")


class Join(SessionBinding):
    """The sessions of one block. A block inside of another shares it."""

    def __init__(self, call: JoinedCall) -> None:
        self.call = call
        self._peers = Peers()
        self._sessions: dict[Session, WaitingListeners] = {}
        self._connections: dict[tuple[Session, Engine], tuple[Connection, JoinedConnection]] = {}
        self._registries: set[scoped_session[Any] | async_scoped_session[Any]] = set()
        self._from_factories: set[Session] = set()

    @property
    def sessions(self) -> list[Session]:
        return list(self._sessions)

    def would_lose_all_rows(self, session: Session) -> bool:
        return any(dbapi.would_lose_all_rows for (of, _), (_, dbapi) in self._connections.items() if of is session)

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
        if engine is None or engine.pool is self.call.engine.sync_engine.pool:  # as for `transaction.connection`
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

    def connect(
        self, transaction: SessionTransaction, default_connect: Connect, bind: Engine | Connection, options: Any
    ) -> Connection:
        session = transaction.session
        if isinstance(bind, Connection):
            return default_connect(bind, options)
        if not self._is_ours(bind):
            for from_factory in self._from_factories:
                if _default_engine(from_factory) is bind:  # it can depend on what the block has set, such as a tenant
                    self.check_default_engine(from_factory)
        if not self._is_ours(bind):  # that check can find that its address has just moved
            return default_connect(bind, options)
        self._add(session)
        connection, _ = self._connections.get((session, bind), (None, None))
        if connection is None or connection.closed:
            has_autocommit = self._destination(bind).has_autocommit
            dbapi = JoinedConnection(self.call, self._peers, has_autocommit=has_autocommit)
            connection = create_joined_connection(self.call.engine, bind, dbapi)
            self._connections[session, bind] = connection, dbapi
        return default_connect(connection, options)

    def close_sessions(self) -> None:
        """Close all sessions, so that none keeps the event's connection. This undoes what they have not committed."""
        with ExitStack() as stack:
            stack.callback(self._clear_registries)
            for session, listeners in self._sessions.items():
                stack.callback(listeners.restore)
                stack.callback(session.close)

    def _add(self, session: Session) -> None:
        if session not in self._sessions:
            self._sessions[session] = WaitingListeners(session, self.call, self._clear_registries)
            if (transaction := session.get_transaction()) is not None:  # it may have begun before the block
                self.take_over(transaction)

    def _is_ours(self, engine: Engine) -> bool:
        return self._is_our_database(self._destination(engine))

    def _destination(self, engine: Engine) -> Destination:
        with own_queries():  # an engine's first connection examines the server
            return destination_of(engine, self.call.dbapi.application)

    def _is_our_database(self, destination: Destination) -> bool:
        # Each server of an OceanBase cluster has its own id.
        return destination.has_our_name and (destination.is_our_server or self.call.dbapi.transaction.is_oceanbase)

    def _clear_registries(self) -> None:
        """Do what `remove()` does. Nobody else would, because the scope's thread, task or app context ends."""
        for scoped in self._registries:
            if scoped.registry.has():
                _blocking(scoped()).close()
                scoped.registry.clear()


class JoinBlock(Generic[S]):
    """What `transaction.join` returns. It yields a session from the factory, and closes it at the end."""

    def __init__(self, call: JoinedCall, factory: Callable[[], S]) -> None:
        self._call, self._factory = call, factory
        self._stack = ExitStack()
        self._close: Callable[[], object] = lambda: None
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
        self._call.dbapi.leave_batch()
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
            self._sessions, self._close = lambda: join.sessions, join.close_sessions
        elif session not in join.sessions:  # a scoped session can be that of the outer block
            self._sessions, self._close = lambda: [session], session.close
        join.cover(session, self._factory)
        return join

    def _end(self, *, has_raised: bool) -> None:
        if has_raised:
            self._call.excuse_sessions(*self._sessions())
        self._close()


def _blocking(session: Any) -> Session:
    return session.sync_session if isinstance(session, AsyncSession) else cast("Session", session)


def _default_engine(session: Session) -> Engine | None:
    try:
        return bind_of(session).engine
    except Exception:  # noqa: BLE001 - the application's `get_bind` can need a model, a shard or a tenant
        return None

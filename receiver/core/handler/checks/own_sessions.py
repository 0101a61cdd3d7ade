"""Finds the changes that a call leaves unwritten in SQLAlchemy sessions of the application's own.

We only flush `transaction.session`. Any other session drops its changes when it is closed, as at the end of Flask's app
context. It sends no statement for them, so `watch` sees nothing.

A change does not count if the call has rolled it back, expunged it, or passed its object to another session. Nor does
it if an exception closes the session, because that is a usual way to roll back.
"""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from contextvars import ContextVar
from functools import cache, wraps
from typing import TYPE_CHECKING, Any, Final, Self

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import Session
from sqlalchemy.orm.attributes import instance_state

from receiver.core.handler.checks.background_work import active_call
from receiver.core.handler.mistakes import JOIN
from receiver.core.handler.sql.dbapi import own_queries
from receiver.core.orm.closing import CloseObserver, observe_closing
from receiver.core.orm.watch import server_and_database

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sqlalchemy.orm import InstanceState, Mapper, SessionTransaction

    from orbit.mysql.connection.application import Application, Server

_OWN_SESSIONS: Final[ContextVar[OwnSessions]] = ContextVar("receiver_own_sessions")

_UNWRITTEN: Final = (
    f"a session of your own has unwritten changes at {{line}}: call its commit() inside {JOIN}, or its rollback() to"
    " discard them"
)


class OwnSessions:
    """Follows the application's sessions during one call. Enter it in the call's own context.

    `find_line` returns the user's line that is running.
    """

    def __init__(self, server: Application | Server, find_line: Callable[[], str]) -> None:
        self._server, self._find_line = server, find_line
        self.is_following = False
        self._open: dict[Session, BaseException | None] = {}
        """Each has the exception that was being handled at its first use, which therefore is not why it is closed."""
        self._connections: dict[tuple[Session, Engine], Connection] = {}
        self._dropped: dict[InstanceState[Any], str] = {}
        """The objects whose changes were dropped, each with the user's line."""
        self._merged: set[InstanceState[Any]] = set()

    def __enter__(self) -> Self:
        self._token = _OWN_SESSIONS.set(self)
        self.is_following = True
        return self

    def __exit__(self, *_: object) -> None:
        self.is_following = False
        self._open.clear()
        self._connections.clear()
        with suppress(ValueError):  # the garbage collector closes an abandoned call in another context
            _OWN_SESSIONS.reset(self._token)

    @property
    def refusal(self) -> str | None:
        """Why the call must not commit. It includes the open sessions that `examine` has seen."""
        lines = [line for state, line in self._dropped.copy().items() if state not in self._merged]
        return _UNWRITTEN.format(line=lines[0]) if lines else None

    def on_use(self, session: Session) -> None:
        self._open.setdefault(session, sys.exception())

    def on_connect(self, session: Session, connection: Connection) -> None:
        if session in self._open:
            self._connections[session, connection.engine] = connection

    def on_attach(self, session: Session, state: InstanceState[Any]) -> None:
        self._dropped.pop(state, None)
        self.on_use(session)

    def on_merge(self, state: InstanceState[Any]) -> None:
        """Note that a session has copied an object's changes. The object itself still looks unwritten."""
        if self._open or self._dropped:
            self._merged.add(state)
            self._merged.update(related for _, _, related, _ in state.mapper.cascade_iterator("merge", state))

    def on_close(self, session: Session, error: BaseException | None) -> None:
        if self._is_normal_end(session, error) and (changes := self._changes_to_our_database(session)):
            self._dropped.update(dict.fromkeys(changes, self._find_line()))
        self.forget(session)

    def on_async_close(self, session: Session, error: BaseException | None) -> None:
        if error not in (None, self._open.get(session)):
            self.forget(session)

    def forget(self, *sessions: Session) -> None:
        for session in sessions:
            self._open.pop(session, None)

    def find_changed(self) -> list[Session]:
        """Return the sessions that are still open, and have changes. No I/O."""
        return [session for session in list(self._open) if self._changes(session)]

    def needs_event_loop(self, session: Session) -> bool:
        """Whether `examine` must run in a greenlet."""
        binds = (_mysql_bind(session, state.mapper) for state in self._changes(session))
        return any(bind is not None and bind.dialect.is_async for bind in binds)

    def examine(self, session: Session, line: str) -> None:
        """Count an open session's changes as dropped at this line. This can block."""
        for state in self._changes_to_our_database(session):
            self._dropped.setdefault(state, line)

    def _is_normal_end(self, session: Session, error: BaseException | None) -> bool:
        return session in self._open and error in (None, self._open[session])

    def _changes(self, session: Session) -> list[InstanceState[Any]]:
        # `dirty` also has objects that were set to the values they had.
        instances = (*session.new, *session.deleted, *filter(session.is_modified, session.dirty))
        return [state for state in map(instance_state, instances) if state not in self._merged]

    def _changes_to_our_database(self, session: Session) -> list[InstanceState[Any]]:
        changes = self._changes(session)
        mappers = {state.mapper for state in changes}
        ours = {mapper for mapper in mappers if self._is_in_our_database(session, mapper)}
        return [state for state in changes if state.mapper in ours]

    def _is_in_our_database(self, session: Session, mapper: Mapper[Any]) -> bool:
        """Whether the session is known to keep a model's rows in the receiver's database. This can block."""
        if (bind := _mysql_bind(session, mapper)) is None:
            return False
        tables: Sequence[Any] = mapper.tables
        try:
            with own_queries(), self._connect(session, bind) as connection:
                with closing(connection.connection.cursor()) as cursor:
                    server, database = server_and_database(cursor)
                databases = {connection.schema_for_object(table) or database for table in tables}
        except Exception:  # noqa: BLE001 - the server cannot be reached, or is not MySQL
            return False
        return server == self._server.server_id and self._server.database in databases

    def _connect(self, session: Session, bind: Engine | Connection) -> AbstractContextManager[Connection]:
        """Prefer a connection that the session already has, because its pool may have no second one."""
        if isinstance(bind, Connection):
            return nullcontext(session.connection(bind_arguments={"bind": bind}))
        connection = self._connections.get((session, bind))
        return bind.connect() if connection is None or connection.closed else nullcontext(connection)


def _mysql_bind(session: Session, mapper: Mapper[Any]) -> Engine | Connection | None:
    try:
        bind = session.get_bind(mapper=mapper)
    except Exception:  # noqa: BLE001 - the session has no engine, or needs an app context to choose one
        return None
    return bind if bind.dialect.name == "mysql" else None


def _current() -> OwnSessions | None:
    """A thread that a handler has started has only the call, and not its context."""
    call = active_call()
    sessions = _OWN_SESSIONS.get(None) if call is None else call.context.get(_OWN_SESSIONS)
    return sessions if sessions is not None and sessions.is_following else None


@cache
def install_session_hooks() -> None:
    """Hook into all sessions, once per process. The hooks do nothing for code that does not belong to a call."""
    event.listen(Session, "after_transaction_create", _on_begin)
    event.listen(Session, "after_begin", _on_connect)
    event.listen(Session, "after_attach", _on_attach, raw=True)
    Session.merge = _wrap_merge(Session.merge)  # type: ignore[method-assign]  # SQLAlchemy has no event for it
    observe_closing(_Closing())


def _on_begin(session: Session, _transaction: SessionTransaction) -> None:
    if sessions := _current():
        sessions.on_use(session)


def _on_connect(session: Session, _transaction: SessionTransaction, connection: Connection) -> None:
    if sessions := _current():
        sessions.on_connect(session, connection)


def _on_attach(session: Session, state: InstanceState[Any]) -> None:
    if sessions := _current():
        sessions.on_attach(session, state)


class _Closing(CloseObserver):
    def before_close(self, session: Session, error: BaseException | None) -> None:
        if sessions := _current():
            sessions.on_close(session, error)

    def before_async_close(self, session: Session, error: BaseException | None) -> None:
        if sessions := _current():
            sessions.on_async_close(session, error)


def _wrap_merge(original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def merge(self: Session, instance: object, **options: Any) -> Any:
        merged = original(self, instance, **options)
        if merged is not instance and (sessions := _current()):
            sessions.on_merge(instance_state(instance))
        return merged

    return merge

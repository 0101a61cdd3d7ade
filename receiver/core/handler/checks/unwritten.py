"""Fails an event whose handler leaves changes unwritten in a SQLAlchemy session of the application's own.

The receiver only flushes `transaction.session`. Any other session drops its changes when it is closed, as at the end of
Flask's app context. It sends no statement for them, so `watch` sees nothing.

A change does not count if the handler has rolled it back, expunged it, or passed its object to another session. Nor
does it if an exception closes the session, because that is a usual way to roll back.

Two kinds of session are also checked for what they have flushed:

- A joined one must not be closed with rows that it has not committed.
- One that is bound to `transaction.connection` without a savepoint cannot undo its rows, although closing it should.

The `after_commit` listeners of any session on that connection wait for the real COMMIT, as those of a joined one do.
"""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from contextvars import ContextVar
from functools import cache, partial, wraps
from typing import TYPE_CHECKING, Any, Final, Self

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import Session
from sqlalchemy.orm.attributes import instance_state
from sqlalchemy.util import greenlet_spawn

from receiver.core.handler.checks.background_work import active_call
from receiver.core.handler.checks.factories import find_missing_rule
from receiver.core.handler.checks.watch import find_user_line
from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.mistakes import JOIN
from receiver.core.handler.sessions.engine import is_handler_connection, is_handler_session
from receiver.core.handler.sql.dbapi import own_queries
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.orm.closing import CloseObserver, observe_closing
from receiver.core.orm.watch import server_and_database

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sqlalchemy.orm import InstanceState, Mapper, SessionTransaction

    from receiver.core.handler.function import UserFunction
    from receiver.core.handler.scope import CallScope

_OWN_SESSIONS: Final[ContextVar[OwnSessions]] = ContextVar("receiver_own_sessions")

_UNWRITTEN: Final = (
    f"a session of your own has unwritten changes at {{line}}: call its commit() inside {JOIN}, or its rollback() to"
    " discard them"
)
_UNCOMMITTED: Final = "a joined session is closed at {line}, and has uncommitted rows: call its commit() or rollback()"
_CANNOT_UNDO: Final = (
    f"a session on transaction.connection is closed at {{line}}, and cannot undo its uncommitted rows: use {JOIN}"
)
_MISSING_RULE: Final = (
    "your application's sessions have {rule}, which transaction.session lacks and which can change"
    f" rows or queries: use {JOIN}"
)


class OwnSessions:
    """Follows the application's sessions during one call. Enter it in the call's own context."""

    def __init__(self, call: CallScope) -> None:
        self._call = call
        self._open: dict[Session, BaseException | None] = {}
        """Each has the exception that was being handled at its first use, which therefore is not why it is closed."""
        self._connections: dict[tuple[Session, Engine], Connection] = {}
        self._in_background: set[Session] = set()
        self._dropped: dict[InstanceState[Any], str] = {}
        """The objects whose changes were dropped, each with the user's line."""
        self._merged: set[InstanceState[Any]] = set()
        self._without_savepoint: dict[Session, _Flushes] = {}
        self._refusal: str | None = None
        self._uses_handlers_session = False

    def __enter__(self) -> Self:
        self._token = _OWN_SESSIONS.set(self)
        self._call.excuse_sessions = self.forget
        return self

    def __exit__(self, *_: object) -> None:
        self._open.clear()
        self._connections.clear()
        self._in_background.clear()
        self._without_savepoint.clear()
        with suppress(ValueError):  # the garbage collector closes an abandoned call in another context
            _OWN_SESSIONS.reset(self._token)

    def on_use(self, session: Session) -> None:
        if not is_handler_session(session):
            self._open.setdefault(session, sys.exception())
            if CURRENT_CALL.get() is None:
                self._in_background.add(session)

    def on_connect(self, session: Session, connection: Connection) -> None:
        # A handler may have taken its session only to listen for the COMMIT.
        self._uses_handlers_session |= is_handler_session(session) and self._call.has_given_session
        if is_handler_connection(connection) and not is_handler_session(session):
            self._call.dbapi.leave_batch()
            self._call.commit_listeners.watch(session)
        if session in self._open:
            self._connections[session, connection.engine] = connection
            has_no_savepoint = is_handler_connection(connection) and not connection.in_nested_transaction()
            if has_no_savepoint and session not in self._without_savepoint:
                self._without_savepoint[session] = _Flushes(session)

    def on_attach(self, session: Session, state: InstanceState[Any]) -> None:
        self._dropped.pop(state, None)
        self.on_use(session)

    def on_merge(self, state: InstanceState[Any]) -> None:
        """Note that a session has copied an object's changes. The object itself still looks unwritten."""
        if self._open or self._dropped:
            self._merged.add(state)
            self._merged.update(related for _, _, related, _ in state.mapper.cascade_iterator("merge", state))

    def on_close(self, session: Session, error: BaseException | None) -> None:
        is_normal_end = session in self._open and error in (None, self._open[session])
        if is_normal_end and (changes := self._changes_to_our_database(session)):
            self._dropped.update(dict.fromkeys(changes, find_user_line(self._call)))
        flushes = self._without_savepoint.get(session)
        if is_normal_end and any(join.has_uncommitted_rows(session) for join in self._call.joins):
            self._refuse(_UNCOMMITTED)
        elif flushes and flushes.are_uncommitted and (flushes.follow_a_commit or not is_normal_end):
            self._refuse(_CANNOT_UNDO)
        self.forget(session)

    def on_async_close(self, session: Session, error: BaseException | None) -> None:
        if error not in (None, self._open.get(session)):
            self.forget(session)

    def forget(self, *sessions: Session) -> None:
        for session in sessions:
            self._open.pop(session, None)

    async def check(self, function: UserFunction) -> None:
        """Fail the event if a session has left wrong rows. Call this when the function has returned. Safe to cancel."""
        call = self._call
        if call.dbapi.failure is not None:
            return
        ours = call.dbapi.application
        if self._uses_handlers_session and (rule := await find_missing_rule(call.session.sync_session, ours)):
            self._refusal = _MISSING_RULE.format(rule=rule)
        for session in list(self._open):
            # A thread that the handler has started may still be working with its session.
            if session not in self._in_background and (changes := self._changes(session)):
                examine = partial(self._examine_open_session, session, function.line or find_user_line(call))
                await (greenlet_spawn(examine) if _needs_event_loop(session, changes) else call.thread.run(examine))
        lines = [line for state, line in self._dropped.copy().items() if state not in self._merged]
        if reason := self._refusal or (lines and _UNWRITTEN.format(line=lines[0])):
            call.dbapi.fail(NotAllowed(reason))

    def _refuse(self, template: str) -> None:
        """Leave it to `check`, because the handler's own exception says more."""
        self._refusal = self._refusal or template.format(line=find_user_line(self._call))

    def _examine_open_session(self, session: Session, line: str) -> None:
        for state in self._changes_to_our_database(session):
            self._dropped.setdefault(state, line)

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
        ours = self._call.dbapi.application
        return server == ours.server_id and ours.database in databases

    def _connect(self, session: Session, bind: Engine | Connection) -> AbstractContextManager[Connection]:
        """Prefer a connection that the session already has, because its pool may have no second one."""
        if isinstance(bind, Connection):
            return nullcontext(session.connection(bind_arguments={"bind": bind}))
        connection = self._connections.get((session, bind))
        return bind.connect() if connection is None or connection.closed else nullcontext(connection)


class _Flushes:
    """Whether a session has flushed since its last commit, and whether it has had a commit."""

    def __init__(self, session: Session) -> None:
        self.are_uncommitted = self.follow_a_commit = False
        event.listen(session, "after_flush", self._on_flush)
        event.listen(session, "after_commit", self._on_commit)

    def _on_commit(self, session: Session) -> None:
        if not session.in_nested_transaction():
            self.are_uncommitted, self.follow_a_commit = False, True

    def _on_flush(self, *_: object) -> None:
        self.are_uncommitted = True


def _mysql_bind(session: Session, mapper: Mapper[Any]) -> Engine | Connection | None:
    try:
        bind = session.get_bind(mapper=mapper)
    except Exception:  # noqa: BLE001 - the session has no engine, or needs an app context to choose one
        return None
    return bind if bind.dialect.name == "mysql" else None


def _needs_event_loop(session: Session, changes: list[InstanceState[Any]]) -> bool:
    binds = (_mysql_bind(session, state.mapper) for state in changes)
    return any(bind is not None and bind.dialect.is_async for bind in binds)


def _current() -> OwnSessions | None:
    call = active_call()
    return None if call is None else call.context.get(_OWN_SESSIONS)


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

"""Makes the application's SQLAlchemy sessions use the connection of `once` while its function runs.

The connection takes the place of an engine after a session has chosen that engine. So `get_bind` can be anything, and
a scoped session stays bound when `remove()` or another app context of Flask replaces it.

A session that uses this connection is called covered. Importing this module registers the listeners at its end for all
sessions. They do nothing outside of `once`.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias
from weakref import WeakSet

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.orm import InstanceState, Session, SessionTransaction, scoped_session

from orbit.runtime.variables import VARIABLES
from receiver.core.orm.after_commit import CommitListeners
from receiver.core.orm.binding import SessionBinding, active_binding
from receiver.core.orm.watch import checking_statements, is_for_database, server_and_database, work_of
from receiver.core.orm.writes import is_write
from receiver.receipts.commits import warn_about_commit
from receiver.receipts.runs import logged_error

if TYPE_CHECKING:
    from receiver.receipts.guarded import CommitGuard

Connect: TypeAlias = Callable[[Engine | Connection, Any], Connection]
"""SQLAlchemy's own way to begin on an engine or a connection, with the given execution options."""

_DESTINATION: Final = "receiver.receipts.binding"
_OUTSIDE_WRITE: Final = (
    "the function writes through a second session, engine or connection, which its receipt does not cover; use the"
    " session of once. If the write may be repeated, make it outside of once, or set RECEIVER_ACCEPT_OUTSIDE_WRITES=1"
)


class Binding(SessionBinding):
    """Binds sessions to the guard's connection for one call of the function.

    `once` can call the function again after a rollback. `stale` has the ORM instances that such earlier calls added.
    """

    def __init__(self, guard: CommitGuard, stale: WeakSet[InstanceState[Any]], *, defer_listeners: bool) -> None:
        self.guard = guard
        self.listeners = CommitListeners(lambda _: None, self._fail)
        self.listeners.is_deferring = defer_listeners
        self._refusal: Exception | None = None
        self._destination = _destination_of(guard.connection)
        self._engine, self._owner = guard.connection.engine, _thread_and_task()
        self._sessions: list[Session] = []
        self._registries: set[scoped_session[Any]] = set()
        """The application's scoped sessions. Whichever session one of them hands out in our thread is covered too."""
        self._other_connections: WeakSet[Connection] = WeakSet()
        """The connections that covered sessions have to other engines."""
        self._inner_transactions: set[SessionTransaction] = set()
        """The transactions of sessions that began inside another session's, when that one had only read."""
        self._added: WeakSet[InstanceState[Any]] = WeakSet()
        self._stale = stale

    @contextmanager
    def activate(self) -> Iterator[None]:
        """Apply the binding in a block. Then the sessions commit or roll back, so that none keeps the connection."""
        try:
            with self.applied(), checking_statements(self._check_statement):
                yield
                for session in reversed(self._sessions):
                    if self._must_commit(session):
                        session.commit()
        finally:
            for session in reversed(self._sessions):
                with suppress(SQLAlchemyError):
                    self._end_transaction(session)
            self.listeners.release()
        if self._refusal is not None:  # even if the function has caught it
            raise self._refusal

    def _end_transaction(self, session: Session) -> None:
        if not self.listeners.may_only_read(session):
            session.rollback()
        elif (transaction := session.get_transaction()) is not None:
            transaction.close()  # a rollback would call listeners ahead of those that wait

    def _must_commit(self, session: Session) -> bool:
        if not session.in_transaction() or self.guard.is_broken:
            return False
        has_only_read = not (work_of(self.guard.connection).has_written or session.dirty or session.deleted)
        return not (self.listeners.may_only_read(session) and has_only_read)

    def _fail(self, reason: str) -> Exception:
        self._refusal = self._refusal or logged_error(f"once: {reason}")
        return self._refusal

    def can_cover(self, session: Session, engine: object) -> bool:
        """Whether an inner call of `once` can use the connection with this session."""
        is_free = session in self._sessions or not session.in_transaction()
        return is_free and engine is self._engine and _thread_and_task() == self._owner

    def cover(self, session: Session, source: object) -> None:
        """Let a session use the connection. If it comes from a scoped session, `source`, cover later ones of it too."""
        if session not in self._sessions:
            self._sessions.append(session)
            self.listeners.watch(session)
        if isinstance(source, scoped_session):
            self._registries.add(source)

    def reset_after_rollback(self, *, is_certain: bool) -> None:
        """After the real rollback, make the sessions forget what they believe they have committed.

        Unless it `is_certain`, a COMMIT without an answer may have succeeded.
        """
        if is_certain and self.listeners.waiting is not None:
            self.listeners.waiting.announce_rollback()
        for state in self._added:
            self._stale.add(state)
            if state.session is not None and (instance := state.obj()) is not None:
                state.session.expunge(instance)
        for session in self._sessions:
            session.expire_all()

    def on_instance_added(self, session: Session, state: InstanceState[Any]) -> None:
        """Track an instance that a session adds, and refuse one that was added by a call that was rolled back.

        SQLAlchemy regards such an instance as saved, because it was flushed. So the repeated call would add it without
        sending an INSERT.
        """
        if state in self._stale:
            raise logged_error(
                f"once cannot repeat a function that adds a {state.class_.__name__} from outside of it, so none of its"
                " rows are written; create or load the instance inside the function"
            )
        if self.covers(session):
            self._added.add(state)

    def take_over(self, transaction: SessionTransaction) -> None:
        """Choose the further connections of a transaction, for which SQLAlchemy has no event."""
        if transaction.parent is None:  # the others get their connections from it
            default_connect = partial(SessionTransaction._connection_for_bind, transaction)  # noqa: SLF001
            vars(transaction)["_connection_for_bind"] = partial(self._connect, transaction, default_connect)

    def _connect(
        self, transaction: SessionTransaction, default_connect: Connect, bind: Engine | Connection, options: Any
    ) -> Connection:
        """Return the connection that a session's transaction uses for an engine.

        Covered sessions all get the guard's connection, on which they nest:

        - The first is the *outer* session. It commits and rolls back the connection, which the guard intercepts.
        - One that begins while another is open is an *inner* session. SQLAlchemy gives it a savepoint of its own
          ("create_savepoint"), which its commit releases and its rollback returns to. The guard's does not move.
        """
        if not self.is_active:
            return default_connect(bind, options)
        session, connection = transaction.session, self.guard.connection
        is_covered = self.covers(session)
        uses_our_connection = bind is connection or (is_covered and bind is self._engine)
        if not uses_our_connection:
            other = default_connect(bind, options)
            if is_covered and not isinstance(bind, Connection):
                self._other_connections.add(other)
            return other
        self.guard.require_intact()
        others_have_only_read = not (connection.in_nested_transaction() or work_of(connection).holds_rows)
        mode, session.join_transaction_mode = session.join_transaction_mode, "create_savepoint"
        try:
            default_connect(connection, options)
        finally:
            session.join_transaction_mode = mode
        if others_have_only_read and connection.in_nested_transaction():  # it got a savepoint, so it is an inner one
            self._inner_transactions.add(transaction)
        return connection

    def on_transaction_end(self, transaction: SessionTransaction) -> None:
        """Keep an outer session that has only read from rolling back what an inner one has committed.

        It is common that the outer session reads, an inner one writes and commits, and the outer one is then closed
        without a commit. Closing rolls back to the guard's savepoint, which is older than the inner session's rows. So
        that savepoint is moved to the present when the inner transaction ends. This is not done if the outer session
        has uncommitted writes, because its rollback must still undo those.
        """
        if transaction in self._inner_transactions and not self.guard.is_broken:
            self._inner_transactions.remove(transaction)
            self.guard.set_savepoint()

    def _check_statement(self, connection: Any, cursor: Any, sql: str) -> None:
        """Raise an error for a write on another connection, because that would commit without the receipt."""
        if not self.is_active or connection is self.guard.connection or not is_write(sql):
            return
        is_ours = connection in self._other_connections or is_for_database(cursor, sql, *self._destination)
        if is_ours and not _accepts_outside_writes():
            raise self._fail(_OUTSIDE_WRITE)

    def covers(self, session: Session) -> bool:
        """Whether a session is covered. The current session of one of `_registries` becomes covered by this call."""
        owner_thread, _ = self._owner
        if session not in self._sessions and threading.get_ident() == owner_thread:
            for scoped in self._registries:
                if scoped.registry.has() and scoped() is session:
                    self.cover(session, None)
        return session in self._sessions


def current_binding() -> Binding | None:
    binding = active_binding()
    return binding if isinstance(binding, Binding) else None


def _destination_of(connection: Connection) -> tuple[str | None, str | None]:
    """Return its server and database. Each connection of a pool is only asked once."""
    if _DESTINATION not in connection.info:
        with closing(connection.connection.cursor()) as cursor:
            server, database = server_and_database(cursor)
        connection.info[_DESTINATION] = server, connection.engine.url.database or database
    destination: tuple[str | None, str | None] = connection.info[_DESTINATION]
    return destination


def _accepts_outside_writes() -> bool:
    from receiver.core.settings import load_mistakes  # a web process should not have to load the receiver

    return load_mistakes(VARIABLES).accept_outside_writes


def _thread_and_task() -> tuple[int, object]:
    try:
        return threading.get_ident(), asyncio.current_task()
    except RuntimeError:  # the thread has no event loop
        return threading.get_ident(), None


@event.listens_for(Session, "after_transaction_create")
def _on_begin(_session: Session, transaction: SessionTransaction) -> None:
    if binding := current_binding():
        binding.take_over(transaction)


@event.listens_for(Session, "after_transaction_end")
def _on_end(_session: Session, transaction: SessionTransaction) -> None:
    if binding := current_binding():
        vars(transaction).pop("_connection_for_bind", None)  # `take_over` has made a reference cycle
        binding.on_transaction_end(transaction)


@event.listens_for(Session, "after_commit")
def _on_commit(session: Session) -> None:
    # The end of `begin_nested()` sends this event too, but needs no warning.
    if (binding := current_binding()) and not session.in_nested_transaction() and binding.covers(session):
        warn_about_commit()


@event.listens_for(Session, "before_attach", raw=True)
def _on_add(session: Session, state: InstanceState[Any]) -> None:
    if binding := current_binding():
        binding.on_instance_added(session, state)

"""`tx.join`: a block in which the application's own SQLAlchemy sessions use the task's transaction."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import Engine
from sqlalchemy.orm import Session

from receiver.core.handler.sessions.autoflush import has_changes
from receiver.core.orm.binding import Connect, SessionBinding, active_binding
from receiver.core.orm.binds import ON_OTHER_SERVER, bind_of, destination_of
from receiver.exactly_once.engine import JoinedConnection

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sqlalchemy import Connection
    from sqlalchemy.orm import SessionTransaction

    from receiver.core.orm.after_commit import CommitListeners
    from receiver.exactly_once.link import Link

_OTHER_DATABASE: Final = "the joined session's engine does not lead to the database of the exactly_once task"
_UNCOMMITTED: Final = "a joined session has changes that it has not committed: call its commit() or rollback()"


class Join(SessionBinding):
    """Gives the link to each session that chooses an engine for its database."""

    def __init__(self, link: Link, listeners: CommitListeners) -> None:
        self._listeners = listeners
        self.connections: dict[Session, dict[Engine, JoinedConnection]] = {}
        self._link = link

    @contextmanager
    def block(self, session: Session, *, defer_listeners: bool) -> Iterator[None]:
        """Run a block, and close the sessions that have joined in it. With an async engine, this needs a greenlet."""
        if not self._is_ours(bind_of(session).engine):
            self._link.refuse(_OTHER_DATABASE)
        of_outer_block = set(self.connections)
        was_deferring, self._listeners.is_deferring = self._listeners.is_deferring, defer_listeners
        self.cover(session, None)
        try:
            yield
            if any(map(self._is_uncommitted, self.connections.keys() - of_outer_block)):
                self._link.refuse(_UNCOMMITTED)
        finally:
            self._listeners.is_deferring = was_deferring
            with ExitStack() as stack:
                for joined in self.connections.keys() - of_outer_block:
                    stack.callback(self.connections.pop, joined)
                    stack.callback(joined.close)

    @contextmanager
    def applied(self) -> Iterator[None]:
        if active_binding() is self:
            yield
            return
        with super().applied():
            yield

    def can_cover(self, session: Session, engine: object) -> bool:
        return isinstance(engine, Engine) and self._is_ours(engine)

    def cover(self, session: Session, source: object) -> None:
        if session not in self.connections:
            self.connections[session] = {}
            self._listeners.watch(session)
            if (transaction := session.get_transaction()) is not None:  # it may have begun before the block
                self.take_over(transaction)

    def connect(self, transaction: SessionTransaction, default_connect: Connect, bind: Any, options: Any) -> Connection:
        session = transaction.session
        if not self.can_cover(session, bind):
            if isinstance(bind, Engine) and destination_of(bind, self._link.server).has_our_name:
                self._link.refuse(ON_OTHER_SERVER)
            return default_connect(bind, options)
        connections = self.connections.setdefault(session, {})
        self._listeners.watch(session)
        if bind not in connections:
            connections[bind] = JoinedConnection(self._link, bind)
        mode, session.join_transaction_mode = session.join_transaction_mode, "create_savepoint"
        try:
            return default_connect(connections[bind], options)
        finally:
            session.join_transaction_mode = mode

    def _is_ours(self, engine: Engine) -> bool:
        destination = destination_of(engine, self._link.server)
        return destination.has_our_name and destination.is_our_server

    def _is_uncommitted(self, session: Session) -> bool:
        return has_changes(session) or any(each.has_uncommitted_writes for each in self.connections[session].values())

"""Fails an event whose handler leaves a SQLAlchemy session of the application's own with other rows than it means to.

Beyond the unwritten changes of `own_sessions`, two kinds of session are checked for what they have flushed:

- A joined one must not be closed with rows that it has not committed.
- One that is bound to `transaction.connection` without a savepoint cannot undo its rows, although closing it should.

The `after_commit` listeners of any session on that connection wait for the real COMMIT, as those of a joined one do.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sqlalchemy import event
from sqlalchemy.util import greenlet_spawn

from receiver.core.handler.checks.factories import find_missing_rule
from receiver.core.handler.checks.own_sessions import OwnSessions
from receiver.core.handler.checks.watch import find_user_line
from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.mistakes import JOIN
from receiver.core.handler.sessions.engine import is_handler_connection, is_handler_session
from receiver.core.handler.sql.guard import NotAllowed

if TYPE_CHECKING:
    from sqlalchemy import Connection
    from sqlalchemy.orm import Session

    from receiver.core.handler.function import UserFunction
    from receiver.core.handler.scope import CallScope

_UNCOMMITTED: Final = "a joined session is closed at {line}, and has uncommitted rows: call its commit() or rollback()"
_CANNOT_UNDO: Final = (
    f"a session on transaction.connection is closed at {{line}}, and cannot undo its uncommitted rows: use {JOIN}"
)
_MISSING_RULE: Final = (
    "your application's sessions have {rule}, which transaction.session lacks and which can change"
    f" rows or queries: use {JOIN}"
)


class HandlerSessions(OwnSessions):
    def __init__(self, call: CallScope) -> None:
        super().__init__(call.dbapi.application, partial(find_user_line, call))
        self._call = call
        self._in_background: set[Session] = set()
        self._without_savepoint: dict[Session, _Flushes] = {}
        self._refusal: str | None = None
        self._uses_handlers_session = False
        call.excuse_sessions = self.forget

    def __exit__(self, *_: object) -> None:
        self._in_background.clear()
        self._without_savepoint.clear()
        super().__exit__()

    def on_use(self, session: Session) -> None:
        if not is_handler_session(session):
            super().on_use(session)
            if CURRENT_CALL.get() is None:
                self._in_background.add(session)

    def on_connect(self, session: Session, connection: Connection) -> None:
        # A handler may have taken its session only to listen for the COMMIT.
        self._uses_handlers_session |= is_handler_session(session) and self._call.has_given_session
        if is_handler_connection(connection) and not is_handler_session(session):
            self._call.dbapi.leave_batch()
            self._call.commit_listeners.watch(session)
        super().on_connect(session, connection)
        if session in self._open:
            has_no_savepoint = is_handler_connection(connection) and not connection.in_nested_transaction()
            if has_no_savepoint and session not in self._without_savepoint:
                self._without_savepoint[session] = _Flushes(session)

    def on_close(self, session: Session, error: BaseException | None) -> None:
        is_normal_end, flushes = self._is_normal_end(session, error), self._without_savepoint.get(session)
        super().on_close(session, error)
        if is_normal_end and any(join.has_uncommitted_rows(session) for join in self._call.joins):
            self._refuse(_UNCOMMITTED)
        elif flushes and flushes.are_uncommitted and (flushes.follow_a_commit or not is_normal_end):
            self._refuse(_CANNOT_UNDO)

    async def check(self, function: UserFunction) -> None:
        """Fail the event if a session has left wrong rows. Call this when the function has returned. Safe to cancel."""
        call = self._call
        if call.dbapi.failure is not None:
            return
        ours = call.dbapi.application
        if self._uses_handlers_session and (rule := await find_missing_rule(call.session.sync_session, ours)):
            self._refusal = _MISSING_RULE.format(rule=rule)
        self.forget(*self._in_background)  # a thread that the handler has started may still be working with them
        for session in self.find_changed():
            examine = partial(self.examine, session, function.line or find_user_line(call))
            await (greenlet_spawn(examine) if self.needs_event_loop(session) else call.thread.run(examine))
        if reason := self._refusal or self.refusal:
            call.dbapi.fail(NotAllowed(reason))

    def _refuse(self, template: str) -> None:
        """Leave it to `check`, because the handler's own exception says more."""
        self._refusal = self._refusal or template.format(line=find_user_line(self._call))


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

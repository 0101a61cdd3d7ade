"""`tx.join`, which is a handler's `join` on the connection of `once`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from receiver.core.handler.sessions.autoflush import has_changes
from receiver.core.handler.sessions.joined_dbapi import JoinedConnection
from receiver.exactly_once.link import LinkCursor

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sqlalchemy import Engine
    from sqlalchemy.orm import Session

    from receiver.core.handler.checks.own_sessions import OwnSessions
    from receiver.core.handler.sessions.joining import Join
    from receiver.core.orm.after_commit import CommitListeners
    from receiver.exactly_once.link import Link

_UNCOMMITTED: Final = "a joined session has changes that it has not committed: call its commit() or rollback()"


class JoinedTask:
    """The task as a `JoinedCall`."""

    def __init__(
        self, link: Link, engine: Engine, commit_listeners: CommitListeners, own_sessions: OwnSessions
    ) -> None:
        self.dbapi, self.sync_engine, self.commit_listeners = link, engine, commit_listeners
        self._own_sessions = own_sessions
        self.joins: list[Join] = []

    def open_joined(self, isolation_level: str) -> JoinedConnection:
        return _JoinedToTask(self.dbapi, self.dbapi.peers, isolation_level)

    def before_closing(self, sessions: Sequence[Session], *, has_raised: bool) -> None:
        if not has_raised and any(map(self._is_uncommitted, sessions)):
            self.dbapi.fail_with(_UNCOMMITTED)
        self._own_sessions.forget(*sessions)

    def _is_uncommitted(self, session: Session) -> bool:
        return has_changes(session) or any(join.has_uncommitted_rows(session) for join in self.joins)


class _JoinedToTask(JoinedConnection):
    _dbapi: Link

    def cursor(self, *arguments: Any, **options: Any) -> Any:
        return _JoinedCursor(self, self._dbapi, *arguments, **options)

    def _send_about_savepoint(self, sql: str) -> None:
        try:
            with self._dbapi.cursor() as cursor:
                cursor.execute(sql)
        except self._dbapi.driver.Error as error:
            # Sessions roll back while they handle the error that the user needs to see.
            self._dbapi.fail(self._dbapi.wrap(error))


class _JoinedCursor(LinkCursor):
    def __init__(self, joined: JoinedConnection, link: Link, *arguments: Any, **options: Any) -> None:
        super().__init__(link, *arguments, **options)
        self._joined = joined

    def execute(self, sql: str, parameters: Any = None) -> Any:
        if self._joined.leaves_out(sql):
            sql, parameters = "DO 0", None
        with self._joined.sending([sql]) as note_affected:
            note_affected(count := super().execute(sql, parameters))
        return count

    def executemany(self, sql: str, rows: Sequence[Any]) -> Any:
        with self._joined.sending([sql]) as note_affected:
            note_affected(len(rows))  # the first ones stay if a later one fails
            return super().executemany(sql, rows)

"""A `JoinedConnection` in a handler. The statements about its savepoints are queued, and so cost no round trip."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from receiver.core.handler.sessions.joined_dbapi import JoinedConnection
from receiver.core.handler.sessions.peers import Peers
from receiver.core.handler.sql import errors
from receiver.core.handler.sql.cursor import Cursor, class_like
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.handler.sql.pipeline import Outgoing

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sqlalchemy.engine import ExceptionContext

    from orbit.mysql.connection.driver import Result
    from receiver.core.handler.sql.dbapi import GuardedConnection
    from receiver.core.handler.sql.queued import Queued


class JoinedToHandler(JoinedConnection):
    _dbapi: GuardedConnection

    def __init__(
        self, dbapi: GuardedConnection, peers: Peers, isolation_level: str, new_queued: Callable[[], Queued]
    ) -> None:
        super().__init__(dbapi, peers, isolation_level)
        self.application, self.guard, self.escape = dbapi.application, dbapi.guard, dbapi.escape
        self._new_queued = new_queued

    def cursor(self, cursor: Any = None, *_: Any, cursorclass: Any = None, **__: Any) -> Any:
        return class_like(cursor or cursorclass, Cursor)(self)

    def send(self, statements: Sequence[Outgoing]) -> list[Result]:
        statements = [Outgoing("DO 0") if self.leaves_out(each.sql) else each for each in statements]
        with self.sending([statement.sql for statement in statements]) as note_affected:
            results = self._dbapi.send(statements)
            note_affected(sum(result.affected_rows for result in results))
        return results

    def send_later(self, statements: Sequence[Outgoing], queued: Queued) -> None:
        with self.sending([statement.sql for statement in statements]) as note_affected:
            self._dbapi.send_later(statements, queued)
            note_affected(len(statements))  # the answer comes later, so assume some

    def on_error(self, context: ExceptionContext) -> None:
        errors.on_error(context)

    def _send_about_savepoint(self, sql: str) -> None:
        try:
            self._dbapi.send_later([Outgoing(sql)], self._new_queued())
        except NotAllowed as refusal:
            self._dbapi.fail(refusal)
            raise

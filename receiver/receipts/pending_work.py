"""Tells whether a session of SQLAlchemy has uncommitted work, or a result that it is still reading.

`once` must end the session's transaction before it begins its own. It may only do so if that disturbs nothing.

A session also begins a transaction to read, and neither it nor MySQL tells whether that has written since. So importing
this module starts to watch the statements of all engines.
"""

from __future__ import annotations

import re
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import Session, SessionTransactionOrigin

from receiver.outbox.autocommit import has_autocommit

_WRITE: Final = re.compile(
    r"(?>\s+|/\*.*?\*/|--[^\n]*)*+(INSERT|UPDATE|DELETE|REPLACE|LOAD)\b", re.IGNORECASE | re.DOTALL
)

WRITING_TRANSACTIONS: Final[WeakSet[Any]] = WeakSet()
"""The transactions of connections that have written or locked rows."""
SESSION_CONNECTIONS: Final[WeakSet[Connection]] = WeakSet()
"""The connections that sessions have taken from their engines, unlike those of `engine.begin()`."""
_STREAMS: Final[WeakKeyDictionary[Any, Any]] = WeakKeyDictionary()
"""The latest unbuffered cursor of a transaction. Any other statement would discard the rest of its rows."""


def has_work(session: Session, engine: Engine) -> bool:
    """Whether the session has changes, locks, an explicit `begin()`, or a result that it is still streaming."""
    if (transaction := session.get_transaction()) is None:
        return False
    if transaction.origin is not SessionTransactionOrigin.AUTOBEGIN or session.in_nested_transaction():
        return True
    if not session.is_active or session.new or session.deleted or any(map(session.is_modified, session.dirty)):
        return True
    connection = session.connection(bind_arguments={"bind": engine})
    if (root := connection.get_transaction()) is None:
        return False
    is_streaming = getattr(_STREAMS.get(root), "connection", None) is not None  # a closed cursor has none
    return is_streaming or (root in WRITING_TRANSACTIONS and not has_autocommit(connection))


def is_write(statement: str, context: Any) -> bool:
    """Whether a statement says that it writes. SQLAlchemy knows this for those that it has compiled.

    What a stored routine does cannot be known: MySQL also reports an affected row for `SELECT ... INTO`.
    """
    return (context is not None and context.is_crud) or _WRITE.match(statement) is not None


@event.listens_for(Session, "after_begin")
def _track_connection(session: Session, _transaction: object, connection: Connection) -> None:
    if session.bind is not connection:
        SESSION_CONNECTIONS.add(connection)


@event.listens_for(Engine, "do_execute")
@event.listens_for(Engine, "do_executemany")
def _track_statement(cursor: Any, statement: str, _values: object, context: Any) -> None:
    if context is None or (root := context.root_connection.get_transaction()) is None:
        return
    if is_write(statement, context) or " FOR UPDATE" in statement:
        WRITING_TRANSACTIONS.add(root)
    elif context.execution_options.get("stream_results"):
        _STREAMS[root] = cursor

"""Tells whether a session of SQLAlchemy has uncommitted work, or a result that it is still reading.

`once` must end the session's transaction before it begins its own. It may only do so if that disturbs nothing.

A session also begins a transaction to read, so `receiver.core.orm.watch` tells whether that has written since.
"""

from __future__ import annotations

from sqlalchemy import Engine
from sqlalchemy.orm import Session, SessionTransactionOrigin

from receiver.core.orm.watch import work_of
from receiver.outbox.autocommit import has_autocommit


def has_work(session: Session, engine: Engine) -> bool:
    """Whether the session has changes, locks, an explicit `begin()`, or a result that it is still streaming."""
    if (transaction := session.get_transaction()) is None:
        return False
    if transaction.origin is not SessionTransactionOrigin.AUTOBEGIN or session.in_nested_transaction():
        return True
    if not session.is_active or session.new or session.deleted or any(map(session.is_modified, session.dirty)):
        return True
    connection = session.connection(bind_arguments={"bind": engine})
    work = work_of(connection)
    return work.is_streaming or (work.holds_rows and not has_autocommit(connection))

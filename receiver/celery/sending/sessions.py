"""Insert a Celery task into the outbox table through the application's session or connection of SQLAlchemy.

`receiver.outbox.tenants` explains whose outbox gets the task.
"""

from __future__ import annotations

from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection
from sqlalchemy.orm import Session

from receiver.celery.database import database_variables
from receiver.core.orm.binds import bind_for_write
from receiver.core.orm.watch import FOR_TASK
from receiver.outbox.placement import VARIABLES_OPTION
from receiver.outbox.statement import build_companion_statement, build_insert, excuse_newest_statement

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sqlalchemy import Engine

    from receiver.outbox.records.inserts import CompanionWrite


def write(session: Any, row: dict[str, Any] | None, before: Sequence[CompanionWrite]) -> Any:
    """Execute the statements in `before`, and then insert the task's `row` into the outbox.

    Raises what the session raises.
    """
    try:
        # `build_insert` changes its row, so it gets a copy. The caller may need the original, to write the task again
        # after the application has rolled back to a savepoint.
        return _write(session, None if row is None else dict(row), before)
    except BaseException:
        # An INSERT from `build_insert` warns if it is never executed, because its task would be lost silently. An error
        # can leave ours unexecuted, as a cancellation or a timeout in the pool does. That loss is not silent, because
        # the caller gets the exception.
        excuse_newest_statement()
        raise


def commit_after_transaction(
    session: Session,
    connections: Mapping[Engine | Connection, Connection],
    writes: Sequence[tuple[dict[str, Any] | None, Sequence[CompanionWrite]]],
) -> None:
    """Commit tasks for a session whose transaction has ended. Raises SQLAlchemy's errors.

    `connections` has the connections that the session still holds, by their engines. They are used because the pool may
    have no second one. If the session is bound to a connection with a transaction of its own, the tasks join that.
    """
    with ExitStack() as stack:
        executor = _ConnectionExecutor(session, dict(connections), stack)
        for row, before in writes:
            write(executor, row, before)


class _ConnectionExecutor:
    """Has the `execute` of a session, but runs each statement directly on the connection that the session would use.

    A second session would not do, because it would call the application's listeners again.
    """

    def __init__(self, session: Session, connections: dict[Engine | Connection, Connection], stack: ExitStack) -> None:
        self._session, self._connections, self._stack = session, connections, stack

    def execute(self, statement: Any, **options: Any) -> Any:
        bind = bind_for_write(self._session, statement)
        connection = bind if isinstance(bind, Connection) else self._connections.get(bind)
        if connection is None or connection.closed:
            connection = self._connections[bind] = self._stack.enter_context(bind.engine.connect())
        if not connection.in_transaction():
            self._stack.enter_context(connection.begin())
        return connection.execute(statement, **options)


def _execute(session: Any, statement: Any, execution_options: Mapping[str, Any] | None = None) -> Any:
    """Execute a statement with the session's flushes. A routing session would take ours for a read."""
    if isinstance(session, Session) and (primary := _bind_only_for_flushes(session, statement)) is not None:
        session = session.connection(bind_arguments={"bind": primary})
    return session.execute(statement, execution_options={FOR_TASK: True, **(execution_options or {})})


def _bind_only_for_flushes(session: Session, statement: Any) -> Engine | Connection | None:
    with suppress(Exception):  # a sharded session, or a listener, only chooses the engine during `execute`
        if (bind := bind_for_write(session, statement)) is not session.get_bind(clause=statement):
            return bind
    return None


def _write(session: Any, row: dict[str, Any] | None, before: Sequence[CompanionWrite]) -> Any:
    options = {VARIABLES_OPTION: database_variables}
    for companion in before:
        _execute(session, build_companion_statement(companion), execution_options=options)
    return None if row is None else _execute(session, build_insert(row), execution_options=options)

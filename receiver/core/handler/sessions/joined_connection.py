"""The connection of SQLAlchemy that an engine of the application hands out inside `transaction.join`.

It belongs to that engine, and so has its options and listeners. Only the dialect and the DB-API connection are ours.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, event
from sqlalchemy.sql.expression import ReleaseSavepointClause, RollbackToSavepointClause, SavepointClause

from receiver.core.handler.sessions.engine import with_options_of

if TYPE_CHECKING:
    from sqlalchemy import Dialect
    from sqlalchemy.engine import ExceptionContext

    from receiver.core.handler.sessions.joined_dbapi import JoinedConnection

_dialects: Final[WeakKeyDictionary[Dialect, WeakKeyDictionary[Engine, Dialect]]] = WeakKeyDictionary()
"""For a dialect of the application and an engine of ours, the copy of our dialect that stands in."""


class LentConnection(Connection):
    def __init__(self, engine: Engine, ours: Engine, joined: JoinedConnection) -> None:
        self.joined = joined
        super().__init__(engine, joined, _has_events=False)  # its listeners must only see it with our dialect
        self.dialect = _stand_in_for(engine, ours)
        self.dispatch = self.dispatch._join(engine.dispatch)  # noqa: SLF001 - as the base class does
        self._has_events = engine._has_events  # noqa: SLF001
        for listener in engine.dispatch.engine_connect:
            # SQLAlchemy's own would send the isolation level of the engine's options, which `joined` already knows.
            if not is_builtin(listener):
                listener(self)

    def execute(self, statement: Any, *arguments: Any, **options: Any) -> Any:
        """The engine's own dialect sends the savepoints of `begin_nested()` this way."""
        if isinstance(statement, SavepointClause):
            return self.joined.set_savepoint(statement.ident)
        if isinstance(statement, ReleaseSavepointClause):
            return self.joined.release_savepoint(statement.ident)
        if isinstance(statement, RollbackToSavepointClause):
            return self.joined.roll_back_to_savepoint(statement.ident)
        return super().execute(statement, *arguments, **options)


def is_builtin(listener: object) -> bool:
    """Whether it is one with which SQLAlchemy sets a real connection up."""
    return str(getattr(listener, "__module__", "")).startswith("sqlalchemy.engine.")


def _stand_in_for(engine: Engine, ours: Engine) -> Dialect:
    stand_ins = _dialects.setdefault(engine.dialect, WeakKeyDictionary())
    if ours not in stand_ins:
        copy: Any = with_options_of(engine, ours).dialect
        copy.dispatch, copy._has_events = engine.dialect.dispatch, True  # noqa: SLF001 - for its listeners
        copy.set_connection_execution_options = _take_options
        stand_ins[ours] = copy
    return stand_ins[ours]


def _take_options(connection: LentConnection, options: Any) -> None:
    if (level := options.get("isolation_level")) is not None:
        connection.joined.set_isolation_level(level)


@event.listens_for(Engine, "handle_error")
def _on_error(context: ExceptionContext) -> None:
    if isinstance(context.connection, LentConnection):
        context.connection.joined.on_error(context)

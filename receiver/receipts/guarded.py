"""Keeps the function that `once` runs from ending its transaction on a connection of SQLAlchemy.

The function's rows must commit together with its receipt. But application code often calls `commit()` itself. So while
it runs, a COMMIT only sets a savepoint, and a ROLLBACK returns to that.

This happens below the session, so `commit()`, `rollback()` and `close()` do everything else as usual: they flush,
expire instances, and call listeners.

Importing this module adds an error listener to all engines of SQLAlchemy, so that a guard learns of a deadlock or a
lost connection even if the function catches that error.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import DBAPIError

from orbit.error_numbers import DEADLOCK, NO_SUCH_SAVEPOINT
from receiver.core.orm.watch import forget_work
from receiver.receipts.commits import warn_about_commit
from receiver.receipts.records.receipts import ROLLBACK_TO_SAVEPOINT, SAVEPOINT
from receiver.receipts.runs import logged_error
from receiver.receipts.statements import error_number

if TYPE_CHECKING:
    from sqlalchemy.engine import ExceptionContext

ADVICE_IF_BROKEN: Final = "it must not catch a deadlock or a lost connection, after which once calls it again by itself"

_REPLACEMENTS: Final = dict.fromkeys(("BEGIN", "START TRANSACTION", "COMMIT"), SAVEPOINT) | {
    "ROLLBACK": ROLLBACK_TO_SAVEPOINT
}
_GUARDS: Final[dict[Connection | None, CommitGuard]] = {}


def errno_of(error: BaseException | None) -> int | None:
    return error_number(error.orig) if isinstance(error, DBAPIError) else None


class CommitGuard:
    """Guards one connection while the function runs.

    `had_autocommit` says that the connection was in autocommit mode before `once` began its transaction. The
    application then expects that `rollback()` undoes nothing, so the guard ignores that call.
    """

    def __init__(self, connection: Connection, *, had_autocommit: bool) -> None:
        self.connection = connection
        self.fatal_error: BaseException | None = None
        self._pooled = connection.connection
        self._had_autocommit = had_autocommit

    @property
    def is_broken(self) -> bool:
        """Whether MySQL has rolled the transaction back."""
        return self.fatal_error is not None or not self._pooled.is_valid

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Replace `commit`, `rollback` and `close` on the Connection, and on its pooled connection, for a block.

        The Connection passes these calls on to the pooled connection, which the application can also use directly.

        Both objects only last until the connection returns to its pool, so the listeners need not be removed.
        """
        connection = self.connection
        methods = {
            "commit": self._commit,
            "rollback": self._roll_back_to_savepoint,
            "close": self._roll_back_to_savepoint,
        }
        event.listen(connection, "before_cursor_execute", self._check_statement, retval=True)
        event.listen(connection, "set_connection_execution_options", self._check_options)
        try:
            _GUARDS[connection] = self
            vars(self._pooled).update(methods)
            # This is still SQLAlchemy's own `commit`, but it reaches our replacement on the pooled connection. So MySQL
            # only gets the first savepoint, while SQLAlchemy regards the transaction as over, and lets a session begin
            # its own.
            connection.commit()
            vars(connection).update(methods)
            yield
        except DBAPIError as error:
            if self.fatal_error is not None and errno_of(error) == NO_SUCH_SAVEPOINT:
                # A deadlock has removed all savepoints, so the end of a `begin_nested()` block has failed too. Raise
                # the deadlock instead, because `once` calls the function again after that.
                raise self.fatal_error from None
            raise
        finally:
            for name in methods:
                vars(self._pooled).pop(name, None)
                vars(connection).pop(name, None)
            del _GUARDS[connection]

    def set_savepoint(self) -> None:
        """Protect what has been written so far from the application's rollbacks."""
        self.connection.exec_driver_sql(SAVEPOINT)
        forget_work(self.connection)  # from the application's point of view, it has no uncommitted writes now

    def require_intact(self) -> None:
        """Raise RuntimeError if the transaction is lost. SQLAlchemy would go on in a new one, which has no receipt."""
        if self.is_broken:
            raise logged_error(
                f"once: the function has lost its transaction, so none of its rows are written; {ADVICE_IF_BROKEN}"
            ) from self.fatal_error

    def _commit(self) -> None:
        warn_about_commit()
        self.set_savepoint()

    def _roll_back_to_savepoint(self) -> None:
        if self.is_broken or self._had_autocommit:
            return
        try:
            self.connection.exec_driver_sql(ROLLBACK_TO_SAVEPOINT)
        except DBAPIError as error:
            if errno_of(error) != NO_SUCH_SAVEPOINT:
                raise
            # A statement such as CREATE TABLE has committed implicitly, which removes the savepoint. A real ROLLBACK
            # then undoes only what was written since. If the savepoint is gone for another reason, this ROLLBACK also
            # removes the receipt, and `once` notices that before it commits.
            assert self._pooled.dbapi_connection is not None
            self._pooled.dbapi_connection.rollback()

    def _check_statement(self, _connection: object, _cursor: object, sql: str, values: Any, *_: object) -> Any:
        # This listener outlasts the guard. And a rollback to a savepoint writes nothing, so it is never refused.
        if self.connection not in _GUARDS or sql.startswith("ROLLBACK TO "):
            return sql, values
        self.require_intact()
        if (statement := sql.strip("; \n").upper()) == "COMMIT":
            warn_about_commit()
        return _REPLACEMENTS.get(statement, sql), values

    def _check_options(self, _connection: object, options: dict[str, Any]) -> None:
        if "isolation_level" in options:
            raise logged_error("once: changing isolation_level would commit the function halfway; set it on the engine")


@event.listens_for(Engine, "handle_error")
def _note_fatal_error(context: ExceptionContext) -> None:
    guard, error = _GUARDS.get(context.connection), context.sqlalchemy_exception
    if guard is not None and (context.is_disconnect or errno_of(error) == DEADLOCK):
        guard.fatal_error = guard.fatal_error or error

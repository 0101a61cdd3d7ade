"""The transaction in which `once(session=...)` runs a function and stores its receipt, on an engine of SQLAlchemy.

`roll_back` must always come last, also after a COMMIT, because it gives the connection back.

With an async engine, this code runs in SQLAlchemy's greenlet, where each statement awaits. It is safe to cancel:
SQLAlchemy discards a connection whose statement was interrupted, and after an interrupted COMMIT, the receipt shows
whether it has taken effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property, lru_cache
from logging import getLogger
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from sqlalchemy import Connection, CursorResult, Engine, TextClause, text
from sqlalchemy.exc import DBAPIError, SQLAlchemyError
from sqlalchemy.util import await_only

from orbit.error_numbers import NO_SUCH_TABLE, TABLE_DENIED
from orbit.sdk.runner.current import reraising_interruption
from receiver.core.orm.binding import SessionBinding, active_binding
from receiver.core.orm.binds import AmbiguousBind, bind_of
from receiver.outbox import outages
from receiver.outbox.autocommit import has_autocommit
from receiver.outbox.records.sqlalchemy_insert import to_named_style
from receiver.outbox.tenants import qualify_tables
from receiver.receipts import deferred_tasks, guarded, pending_work
from receiver.receipts.binding import Binding
from receiver.receipts.runs import current_run, logged_error
from receiver.receipts.statements import error_number

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

    from receiver.receipts.sources import SessionSource
    from receiver.receipts.transaction import Transaction

_ADVICE: Final = {
    TABLE_DENIED: "once needs SELECT, INSERT and UPDATE on receiver_receipts",
    NO_SUCH_TABLE: (
        "once needs a session for the receiver's database, in which `receiver init` has created receiver_receipts"
    ),
}

_standard_log: Final = getLogger("receiver.once")


class SessionTransaction:
    """Implements `receiver.receipts.transaction.Transaction`.

    `passed` is the session that the function's caller has given it, or None.
    """

    wants_rollback = False  # SQLAlchemy has nothing like Django's `set_rollback`
    advice_if_open = (
        "commit or roll back the session first, read a streamed result to its end, and do not pass a session yourself"
    )
    advice_if_broken = guarded.ADVICE_IF_BROKEN

    def __init__(self, source: SessionSource, passed: Any = None) -> None:
        self.sleep_on_loop: Callable[[float], None] | None = _sleep if source.is_async else None
        self._source, self._passed_session = source, passed
        self._owns_session = passed is None and not source.is_scoped
        self._session_argument = passed
        """The session that the function gets. It can be async, while `_session` is always the blocking one."""
        self._connection: Connection | None = None
        self._binding: Binding | None = None
        """Set from `call` until a confirmed COMMIT. If `roll_back` still finds it, work has to be undone."""
        self._had_autocommit = self._has_sent_commit = False
        self._commit_hooks: list[Callable[[], object]] = []
        self._task_writers: list[deferred_tasks.Writer] = []
        self._stale_instances: WeakSet[Any] = WeakSet()

    @property
    def is_open(self) -> bool:
        """Whether the caller has a transaction of its own, which `begin` must not end.

        A scoped session that has only read does not count, because `begin` can end its transaction without harm.
        """
        if self._passed_session is not None:
            return True
        return self._source.is_scoped and pending_work.has_work(self._session, self._bind.engine)

    @property
    def has_required_hooks(self) -> bool:
        return bool(self._commit_hooks)

    @property
    def is_broken(self) -> bool:
        return self._binding is not None and self._binding.guard.is_broken

    @property
    def caught_error(self) -> BaseException | None:
        return self._binding.guard.fatal_error if self._binding else None

    def errno_of(self, error: Exception) -> int | None:
        return guarded.errno_of(error)

    def is_outage(self, error: Exception) -> bool:
        """Whether the server takes no writes now. Not every driver has an error number for a lost connection."""
        return isinstance(error, DBAPIError) and (
            error.connection_invalidated or outages.is_outage(error.orig or error)
        )

    def is_part_of(self, outer: Transaction) -> bool:
        return isinstance(outer, SessionTransaction) and self._outer_binding() is not None

    def call_without_receipt(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        try:
            if (outer := self._outer_binding()) is not None:
                outer.cover(self._session, self._source.factory)
                with self._in_session(is_nested=True):
                    return self._source.call(function, self._session_argument, args, kwargs)
            if not self._has_mysql_engine or self.is_open:
                # We cannot begin a transaction of our own, so use the session's.
                with self._in_session(is_nested=False):
                    return self._source.call(function, self._session_argument, args, kwargs)
            self.begin()
            value = self.call(function, args, kwargs)
            self.prepare_commit()
            self.commit()
        finally:
            self.roll_back()
        self.run_commit_hooks()
        return value

    @reraising_interruption()
    def begin(self) -> None:
        if not self._has_mysql_engine:
            raise logged_error("once needs a session that is bound to an Engine for MySQL, to commit a task's receipt")
        if (run := current_run()) is not None:
            _warn_if_other_database(self._bind.engine.url.database, run.database)
        if self._session.in_transaction():
            # The session has only read. End that transaction, because it has an old snapshot, and may hold the only
            # connection of the pool.
            try:
                self._session.commit()
            finally:
                self._session.rollback()
        self._connection = self._bind.engine.connect()
        self._connection.begin()
        self._had_autocommit = has_autocommit(self._connection)
        if self._had_autocommit:
            self._connection.exec_driver_sql("SET autocommit = 0")

    def execute(self, sql: str, values: Mapping[str, Any]) -> int:
        return self._execute(sql, values).rowcount

    def fetch(self, sql: str, values: Mapping[str, Any]) -> list[Any]:
        return [tuple(row) for row in self._execute(sql, values)]

    def call(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call a function whose session uses the open transaction, and flush what it leaves."""
        assert self._connection is not None
        guard = guarded.CommitGuard(self._connection, had_autocommit=self._had_autocommit)
        self._commit_hooks, self._has_sent_commit = [], False
        self._binding = Binding(guard, self._stale_instances, defer_listeners=self._source.defers_listeners)
        self._binding.cover(self._session, self._source.factory)
        with deferred_tasks.deferring_tasks() as self._task_writers, guard.installed(), self._binding.activate():
            return self._source.call(function, self._session_argument, args, kwargs)

    def prepare_commit(self) -> None:
        assert self._binding is not None
        self._binding.guard.require_intact()
        for write in self._task_writers:
            write(self._connection)
        if (commit := self._binding.listeners.waiting) is not None:
            self.on_commit(commit.announce_commit)

    def on_commit(self, hook: Callable[[], object]) -> None:
        self._commit_hooks.append(hook)

    def commit(self) -> None:
        assert self._connection is not None
        self._has_sent_commit = True
        try:
            # For SQLAlchemy, the transaction may already be over, although the guard has kept MySQL's open. SQLAlchemy
            # then needs a new `begin` before it sends a COMMIT.
            (self._connection.get_transaction() or self._connection.begin()).commit()
        except BaseException:
            self._connection.invalidate()  # SQLAlchemy would return it to the pool without a ROLLBACK
            raise
        self._binding = None

    def run_commit_hooks(self) -> None:
        for hook in self._commit_hooks:
            hook()

    @reraising_interruption()
    def roll_back(self, *, reconnect: bool = False) -> None:
        """Roll back, and return the connection to its pool.

        A session that this object has made is closed, so the next try of the function gets a new one.
        """
        connection, self._connection = self._connection, None
        binding, self._binding = self._binding, None
        try:
            if connection is not None:
                self._release(connection, is_unfinished=binding is not None, discard=reconnect)
        finally:
            if binding is not None:
                binding.reset_after_rollback(is_certain=not self._has_sent_commit)
            if self._owns_session and self._session_argument is not None:
                self._session.close()
            self._session_argument = self._passed_session

    @contextmanager
    def separate_connection(self) -> Iterator[Transaction]:
        """Yield a transaction on another connection, as for killing a session that blocks our receipt.

        The caller has rolled back before, which has returned our own connection. So a pool of one is enough.
        """
        other = SessionTransaction(self._source)
        try:
            other.begin()
            yield other
        finally:
            other.roll_back(reconnect=True)

    @property
    def _session(self) -> Session:
        if self._session_argument is None or self._source.is_scoped:  # `remove()` replaces a scoped session
            self._session_argument = self._source.factory()
        session: Session = self._session_argument.sync_session if self._source.is_async else self._session_argument
        return session

    @cached_property
    def _bind(self) -> Engine | Connection:
        try:
            return bind_of(self._session)
        except AmbiguousBind as error:
            raise logged_error(f"once {error}") from None

    @property
    def _has_mysql_engine(self) -> bool:
        """Whether the session has an Engine for MySQL. A test may have SQLite, or a connection that it rolls back."""
        return isinstance(self._bind, Engine) and self._bind.dialect.name == "mysql"

    def _outer_binding(self) -> SessionBinding | None:
        """Return the binding of an outer `once`, or of a handler's `transaction.join`, if our session can use it."""
        binding = active_binding()
        return binding if binding is not None and binding.can_cover(self._session, self._bind) else None

    @contextmanager
    def _in_session(self, *, is_nested: bool) -> Iterator[None]:
        """Run a block without a receipt in the session's own transaction, or in a savepoint of the caller's.

        The function can call `commit()` itself, which ends the savepoint too.
        """
        session = self._session
        is_mysql = self._bind.dialect.name == "mysql"
        # The open transaction of an outer `once`, or of a caller that has work in it, is not ours to end.
        caller_owns_transaction = session.in_transaction() and (is_nested or (self._has_mysql_engine and self.is_open))
        savepoint = session.begin_nested() if caller_owns_transaction else None

        def innermost() -> Any:
            return savepoint if savepoint and session.get_nested_transaction() is savepoint else self._session

        try:
            with ExitStack() as stack:
                tasks = stack.enter_context(deferred_tasks.deferring_tasks()) if is_mysql else []
                yield
            for write in tasks:
                # An enclosing `once` takes the task over for its own COMMIT.
                if not deferred_tasks.defer_task(write):
                    write(self._session.connection(bind_arguments={"bind": self._bind}))
            innermost().commit()
        except BaseException:
            with suppress(SQLAlchemyError):
                innermost().rollback()
            raise

    def _release(self, connection: Connection, *, is_unfinished: bool, discard: bool) -> None:
        """`is_unfinished` says that the function was called on this connection, and that no COMMIT was confirmed."""
        is_clean = False
        try:
            with suppress(SQLAlchemyError):
                if not (discard or connection.invalidated):
                    if is_unfinished and not connection.in_transaction():
                        # The function's session has ended SQLAlchemy's transaction, but the guard has kept MySQL's
                        # open. Without a `begin`, SQLAlchemy would send no ROLLBACK.
                        connection.begin()
                    connection.rollback()
                    if self._had_autocommit:
                        connection.exec_driver_sql("SET autocommit = 1")
                    connection.close()
                    is_clean = True
        finally:
            if not (is_clean or connection.closed):
                connection.invalidate()
                connection.close()

    def _execute(self, sql: str, values: Mapping[str, Any]) -> CursorResult[Any]:
        assert self._connection is not None
        try:
            return self._connection.execute(_statement(sql, self._bind.engine.url.database), values)
        except DBAPIError as error:
            if advice := _ADVICE.get(error_number(error.orig)):
                error.add_detail(advice)
            raise


@lru_cache(256)
def _statement(sql: str, database: str | None) -> TextClause:
    """Convert our SQL for SQLAlchemy. Receipts stay in the engine's database, even if the task uses a tenant's."""
    # `text` would take a colon in the database's name for the start of a parameter, so it is escaped.
    return text(qualify_tables(to_named_style(sql), database.replace(":", r"\:")) if database else to_named_style(sql))


@lru_cache(256)
def _warn_if_other_database(session_database: str | None, receiver_database: str | None) -> None:
    """Warn if the receipts go into another database than the receiver's.

    It is no error, because the receipts still commit with their rows, and a proxy can rename a database.
    """
    if session_database and receiver_database and session_database.lower() != receiver_database.lower():
        _standard_log.warning(
            "once writes its receipts into the database %r, but retention only removes those in the receiver's, %r",
            session_database,
            receiver_database,
        )


def _sleep(seconds: float) -> None:
    await_only(asyncio.sleep(seconds))

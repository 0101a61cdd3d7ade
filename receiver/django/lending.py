"""Let a handler use Django's ORM inside the transaction that stores its event.

The handler's writes must commit together with the event, on the receiver's own connection. So during a call
(`CallScope`), `django.db.connection` is a special DatabaseWrapper that sends its SQL through that connection, inside a
real `atomic` block. Several calls can share one transaction. The block is left when the receiver knows whether it has
committed, so Django runs `on_commit` itself.

Some Django plugins, such as query caches, replace the methods of `Atomic`, and keep what they know about the
transaction in thread-local values. With such a plugin, the calls of one transaction share one block and one thread.
Otherwise, a cache would not know that an earlier call has changed a row.

Django has no interface for using a foreign connection, so this relies on its internals. The nox sessions
`oldest_django` and `newest_django` run it with the oldest and the newest supported version.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache, partial
from inspect import iscoroutinefunction
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final, TypeAlias
from weakref import WeakKeyDictionary

from asgiref.sync import AsyncToSync, SyncToAsync, ThreadSensitiveContext
from django.core.exceptions import SynchronousOnlyOperation
from django.db import DatabaseError, connections
from django.db.transaction import Atomic, TransactionManagementError
from django.db.utils import load_backend

from orbit.mysql.errors import LOCK_WAIT_TIMEOUT
from orbit.runtime.logs import get_logger
from orbit.sdk.usercode.exceptions import line_of
from orbit.sdk.usercode.functions import called
from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.cursor import class_like
from receiver.core.handler.dbapi import OPEN_SAVEPOINTS
from receiver.core.handler.ending import log_callback_error
from receiver.core.handler.guard import WHY_NO_COMMIT, Advice, NotAllowed
from receiver.core.handler.mistakes import Mistake, MistakeKind
from receiver.django.config import get_database_name
from receiver.django.cursor import DjangoCursor
from receiver.django.installed import database_alias
from receiver.django.outbox import NoTransaction

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit.mysql.connection.application import Application
    from orbit.mysql.transaction import Transaction
    from receiver.core.handler.guard import Savepoint
    from receiver.core.handler.scope import CallScope
    from receiver.core.inbox.calls import TransactionOutcome

    _CommitHook: TypeAlias = tuple[set[str], Callable[[], object], bool]
    """An entry of Django's `run_on_commit`: the ids of the open savepoints, the function, and `robust`."""

_USE_INNER_ATOMIC: Final = "wrap the statement in an inner transaction.atomic(), and catch the error outside of it"
_CAUGHT_ERROR_ADVICE: Final = Advice(f"the handler went on after an error of Django: {_USE_INNER_ATOMIC}")
_NEEDS_ROLLBACK: Final = f"the handler went on after set_rollback() or an error of Django: {_USE_INNER_ATOMIC}"
_ASYNC_ATOMIC: Final = Advice(
    "transaction.atomic does not work in async code: remove it, as a handler is atomic already, or use a plain def"
)
_ASYNC_HOOK: Final = "on_commit() does not await an async function: pass async_to_sync(function) or a plain function"
_OTHER_DATABASE: Final = "Django's database is not the receiver's, so its rows cannot commit with the event"
_load_backend: Final = cache(load_backend)
_databases: Final[WeakKeyDictionary[Transaction, _DatabaseInfo]] = WeakKeyDictionary()

_log: Final = get_logger(__name__)


def install() -> Callable[[CallScope, Sequence[CallScope]], Awaitable[None]]:
    """Replace Django's store of connections, once. Return the function that must be awaited before each call."""
    if not isinstance(connections._connections, _ConnectionStore):  # noqa: SLF001
        connections._connections = _ConnectionStore(connections._connections)  # noqa: SLF001
    return _share_transaction


class _ConnectionStore:
    """Replaces Django's per-thread store of connections. The code of a call gets the call's wrapper in any thread."""

    def __init__(self, original_store: object) -> None:
        vars(self)["_original_store"] = original_store

    def __getattr__(self, name: str) -> Any:
        call = CURRENT_CALL.get()
        if call is None or call.django_state is None or name != call.django_state.alias:
            return getattr(self._original_store, name)
        if call.django_state.call is not call:
            # The shared block has passed to the next call, so this code has outlived its handler.
            call.dbapi.refuse_late_use()
        return call.django_state.wrapper

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._original_store, name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._original_store, name)


async def _share_transaction(call: CallScope, earlier_calls: Sequence[CallScope]) -> None:
    """Give a call its `atomic` block and its thread.

    `earlier_calls` have run in the same transaction, and wait for its outcome.
    """
    # If a handler has set Django up during this transaction, the calls until then have no block.
    first_block = next((earlier.django_state for earlier in earlier_calls if earlier.django_state is not None), None)
    block = first_block if first_block is not None and first_block.is_shared else _AtomicBlock(call)
    call.django_state = block
    call.thread = block.call.thread  # in a shared block, this is the thread of the previous call
    block.call = call
    call.end_callbacks.append(block.end_call)
    # By default, asgiref runs all of the ORM's async methods in one thread. A call that waits there for a row would
    # block the call that has locked it. So each call gets a context with its own thread. That is set directly, because
    # leaving `async with ThreadSensitiveContext()` would wait for the thread, even after a timeout.
    SyncToAsync.thread_sensitive_context.set(context := ThreadSensitiveContext())
    SyncToAsync.context_to_thread_executor[context] = call.thread
    AsyncToSync.executors.current = None  # otherwise, asgiref would prefer the thread of an async test
    if block.is_shared and first_block is None:
        call.thread.keep_alive = True
        await call.thread.run(lambda: block.wrapper)  # enters the block in the thread that the plugin will see


def _is_defined_by_django(method: object) -> bool:
    return bool(getattr(method, "__globals__", {}).get("__name__", "").startswith("django."))


class _DatabaseInfo:
    """The entry of DATABASES that has the receiver's tables. Looking it up is slow, so a transaction does it once."""

    def __init__(self, application: Application) -> None:
        self.alias = database_alias()
        self.settings = connections.settings[self.alias]
        self.wrapper_class = original_class = _load_backend(self.settings["ENGINE"]).DatabaseWrapper
        self.is_receiver_database = (
            original_class.vendor == "mysql" and get_database_name(self.settings) == application.database
        )
        transaction_methods = Atomic.__enter__, Atomic.__exit__, original_class.commit, original_class.rollback
        self.has_plugin = not all(map(_is_defined_by_django, transaction_methods))


class _AtomicBlock:
    """The `atomic` block that stands for the event's transaction in Django.

    `is_leaving` becomes true when `_leave` begins, and tells Django's own call of `commit` from one by the handler.

    Without a plugin, the block is only entered when the handler first uses Django's connection, and only left if there
    are `on_commit` functions. Nothing can observe the difference, and it saves time.
    """

    def __init__(self, call: CallScope) -> None:
        self.call = call
        if (database := _databases.get(call.dbapi.transaction)) is None:
            database = _databases[call.dbapi.transaction] = _DatabaseInfo(call.dbapi.application)
        self._database = database
        self.alias = database.alias
        self._wrapper: Any = None
        self.is_shared = database.has_plugin and database.is_receiver_database
        self.is_leaving = False
        self.hooks: list[tuple[CallScope, list[_CommitHook]]] = []

    @property
    def wrapper(self) -> Any:
        if self._wrapper is None:
            if not self._database.is_receiver_database:
                self.call.dbapi.refuse(_OTHER_DATABASE)
            self._wrapper = _make_wrapper_class(self._database.wrapper_class)(self._database.settings, self)
            self._atomic = Atomic(self.alias, savepoint=True, durable=False)
            self._atomic.__enter__()
        return self._wrapper

    def end_call(self) -> None:
        """After the handler has ended, fail its event if Django wants a rollback, and collect its `on_commit` hooks."""
        call, wrapper = self.call, self._wrapper
        if wrapper is None:
            return
        # Django sets `needs_rollback` after `set_rollback(True)`, and after a failed write of the ORM, whose error it
        # keeps in `rollback_exc`. If the handler has returned nevertheless, it has caught that error.
        if wrapper.needs_rollback:
            if (error := wrapper.rollback_exc) is not None and call.returned:
                error.add_note(_CAUGHT_ERROR_ADVICE)
            call.dbapi.fail(error or NotAllowed(_NEEDS_ROLLBACK))
        if hooks := wrapper.run_on_commit and wrapper.take_hooks():
            self.hooks.append((call, hooks))
        if hooks or self.is_shared:
            call.outcome_callbacks.append((self._leave, True))  # True runs it in the call's thread

    def _leave(self, outcome: TransactionOutcome) -> None:
        """Leave the block, in its thread, once the transaction has ended.

        If the COMMIT got no answer, `outcome.committed` is None. The block is then left as if it had succeeded, but
        without `on_commit`. A cache thus drops what the handler has changed, which is right in either case, and nothing
        announces a commit.
        """
        if self.is_leaving:  # each call of a shared block has registered this method, but only the first one acts
            return
        self.is_leaving = True
        if outcome.committed is None and self.is_shared:
            _wait_for_old_session(self.alias, outcome.wait_sql)
        if not outcome.committed:
            self.hooks = []
        # `Atomic.__exit__` looks its connection up, and must get our wrapper. `_DriverConnection.commit` resets this.
        CURRENT_CALL.set(self.call)
        if outcome.committed is False:
            self._atomic.__exit__(RolledBack, RolledBack(), None)
        else:
            self._wrapper.needs_rollback = False  # only a use after the handler's end can have set it by now
            self._atomic.__exit__(None, None, None)


class RolledBack(Exception):
    """The block is left with this exception if the event's transaction was rolled back."""


def _wait_for_old_session(alias: str, wait_sql: str) -> None:
    """Block until the session of an unconfirmed COMMIT can no longer commit. Give up on any error but a lock timeout.

    `wait_sql` is a query that blocks until that session has committed or rolled back, or is empty if there is none.

    Leaving the block makes a plugin invalidate its cache. If that happened without this wait, a web request could cache
    the old row again just before the COMMIT takes effect.
    """
    while wait_sql:
        try:
            with connections[alias].cursor() as cursor:
                cursor.execute(wait_sql)
        except DatabaseError as error:
            if error.args[:1] == (LOCK_WAIT_TIMEOUT,):
                continue
        return


def _run_hook(call: CallScope, function: Callable[[], object], *, robust: bool) -> None:
    """Run an `on_commit` function and log its error. Django would log the message, which can contain user data."""
    CURRENT_CALL.set(None)
    try:
        if isinstance(result := function(), CoroutineType):
            result.close()
            _log.error("on_commit callback failed", reason=f"{result.__qualname__}() has not run: {_ASYNC_HOOK}")
    except BaseException as error:
        log_callback_error(error)
        if isinstance(error, NoTransaction):
            # The function has tried to submit a task after the COMMIT, so that task is lost. Tell the operator.
            call.report(Mistake(MistakeKind.LATE_TASK, line_of(error)))
        if not robust:
            raise


@cache
def _make_wrapper_class(original_class: type) -> type:
    """Return a subclass of the project's DatabaseWrapper that works in the event's transaction and never connects."""
    server_data: dict[Application, Any] = {}

    class HandlerDatabaseWrapper(original_class):  # type: ignore[misc]
        rollback_exc: Exception | None
        run_on_commit: list[_CommitHook]

        def __init__(self, database: dict[str, Any], block: _AtomicBlock) -> None:
            super().__init__(database, block.alias)
            self._block, self._application = block, block.call.dbapi.application
            # For each hook: the object that identifies it (Django's set of savepoint ids), and how often each open
            # savepoint of the handler's SQLAlchemy session had been rolled back when the hook was added.
            self._hook_savepoints: list[tuple[object, dict[Savepoint, int]]] = []
            self.connection = _DriverConnection(block, self.Database)
            self.autocommit = True  # so that the block is the outermost one
            self._has_made_cursor = False
            self.inc_thread_sharing()

        @property
        def mysql_server_data(self) -> Any:
            if self._application not in server_data:  # Django asks once for each wrapper
                server_data[self._application] = super().mysql_server_data
            return server_data[self._application]

        def create_cursor(self, name: str | None = None) -> Any:
            if not self._has_made_cursor:
                self._has_made_cursor = True
                # Django asks for this when it connects. Between two statements, the query would change ROW_COUNT().
                _ = self.mysql_server_data
            return super().create_cursor(name)

        def ensure_connection(self) -> None:
            """Do nothing, so that an async handler can enter the block on the event loop."""

        def on_commit(self, func: Any, robust: bool = False) -> None:
            call = self._block.call
            if callable(func) and (iscoroutinefunction(inner := called(func)) or isinstance(inner, SyncToAsync)):
                call.dbapi.refuse(_ASYNC_HOOK)
            super().on_commit(func, robust)
            if self.in_atomic_block:
                call.thread.keep_alive = True
                savepoint_ids = self.run_on_commit[-1][0]
                rollback_counts = {savepoint: savepoint.rollbacks for savepoint in OPEN_SAVEPOINTS.get()}
                self._hook_savepoints.append((savepoint_ids, rollback_counts))

        def take_hooks(self) -> list[_CommitHook]:
            """Remove and return the `on_commit` functions, except those whose savepoint was rolled back.

            Django does this for its own savepoints, but does not know those of `transaction.session`.
            """
            undone = set()
            for savepoint_ids, rollback_counts in self._hook_savepoints:
                if any(savepoint.rollbacks != count for savepoint, count in rollback_counts.items()):
                    undone.add(id(savepoint_ids))
            hooks, self.run_on_commit, self._hook_savepoints = self.run_on_commit, [], []
            return [hook for hook in hooks if id(hook[0]) not in undone]

        def run_and_clear_commit_hooks(self) -> None:
            """Run each call's `on_commit` functions separately, so that an error does not skip another call's."""
            for call, hooks in self._block.hooks:
                self.run_on_commit = [
                    (savepoint_ids, partial(_run_hook, call, function, robust=robust), False)
                    for savepoint_ids, function, robust in (hooks if call.succeeded else ())
                ]
                with suppress(BaseException):  # it is logged
                    call.context.copy().run(super().run_and_clear_commit_hooks)

        def savepoint(self) -> Any:
            try:
                return super().savepoint()
            except SynchronousOnlyOperation as error:
                error.add_note(_ASYNC_ATOMIC)
                raise

        def validate_no_broken_transaction(self) -> None:
            try:
                super().validate_no_broken_transaction()
            except TransactionManagementError as error:
                error.add_note(Advice(_NEEDS_ROLLBACK))
                raise

        def savepoint_rollback(self, sid: str) -> None:
            # If the handler catches a database error inside an inner `atomic`, Django silently rolls that block back.
            # This shows as a recorded error while no exception is propagating. Fail the event, or it would be stored
            # without the block's rows.
            if self.rollback_exc is not None and sys.exception() is None:
                self.rollback_exc.add_note(_CAUGHT_ERROR_ADVICE)
                self._block.call.dbapi.fail(self.rollback_exc)
            self.rollback_exc = None
            super().savepoint_rollback(sid)

        def close(self) -> None:
            """Do nothing. Code for workers often calls `close_old_connections`, and the receiver has its own checks."""

    return HandlerDatabaseWrapper


class _DriverConnection:
    """Stands in for mysqlclient's connection, with only the methods that Django uses for an `atomic` block."""

    def __init__(self, block: _AtomicBlock, driver: Any) -> None:
        self._block, self._driver = block, driver

    def cursor(self, cursor: Any = None, cursorclass: Any = None) -> Any:
        return class_like(cursor or cursorclass, DjangoCursor)(self._block.call.dbapi, self._driver)

    def autocommit(self, _on: bool) -> None:
        """Do nothing, because the receiver has already begun the transaction."""

    def commit(self) -> None:
        """Give later code Django's usual connection again. The receiver has already ended the transaction.

        Raises NotAllowed if the handler calls this, and not the exit of the `atomic` block.
        """
        if not self._block.is_leaving:
            self._block.call.dbapi.refuse(f"commit(), rollback() and close() are refused, because {WHY_NO_COMMIT}")
        CURRENT_CALL.set(None)

    rollback = close = commit

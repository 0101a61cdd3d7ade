"""Let a handler use Django's ORM inside the transaction that stores its event.

The handler's writes must commit together with the event, on the receiver's own connection. So during a call
(`CallScope`), `django.db.connection` is a special DatabaseWrapper that sends its SQL through that connection, inside a
real `atomic` block. The block is left when the receiver knows whether it has committed, so Django runs `on_commit`
itself. A call that uses this connection does not share its transaction with other results.

Some Django plugins, such as query caches, replace the methods of `Atomic`, and keep what they know about the
transaction in thread-local values. With such a plugin, each call enters the block in its thread before it begins.

Django has no interface for using a foreign connection, so this relies on its internals. The nox sessions
`oldest_django` and `newest_django` run it with the oldest and the newest supported version.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache, partial
from inspect import iscoroutinefunction
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeAlias

from asgiref.sync import AsyncToSync, SyncToAsync, ThreadSensitiveContext
from django.core.exceptions import SynchronousOnlyOperation
from django.db import DatabaseError, connections
from django.db.transaction import Atomic, TransactionManagementError
from django.db.utils import load_backend

from orbit.error_numbers import LOCK_WAIT_TIMEOUT
from orbit.runtime.logs import get_logger
from orbit.sdk.usercode.exceptions import line_of
from orbit.sdk.usercode.functions import called
from receiver import features
from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.mistakes import Mistake, MistakeKind
from receiver.core.handler.running.ending import log_callback_error
from receiver.core.handler.sql.cursor import class_like
from receiver.core.handler.sql.dbapi import OPEN_SAVEPOINTS, own_queries
from receiver.core.handler.sql.guard import WHY_NO_COMMIT, Advice, NotAllowed, Unsupported
from receiver.django.cursor import DjangoCursor
from receiver.django.outbox import NoTransaction
from receiver.django.query_caches import bypass_query_caches

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit.mysql.connection.application import Application
    from receiver.core.handler.scope import CallScope
    from receiver.core.handler.sql.guard import Savepoint
    from receiver.core.inbox.calls.run import TransactionOutcome

    _CommitHook: TypeAlias = tuple[set[str], Callable[[], object], bool]
    """An entry of Django's `run_on_commit`: the ids of the open savepoints, the function, and `robust`."""

_USE_INNER_ATOMIC: Final = "wrap the statement in an inner transaction.atomic(), and catch the error outside of it"
_CAUGHT_ERROR_ADVICE: Final = Advice(f"the handler went on after an error of Django: {_USE_INNER_ATOMIC}")
_NEEDS_ROLLBACK: Final = f"the handler went on after set_rollback() or an error of Django: {_USE_INNER_ATOMIC}"
_ASYNC_ATOMIC: Final = Advice(
    "transaction.atomic does not work in async code: remove it, as a handler is atomic already, or use a plain def"
)
_ASYNC_HOOK: Final = "on_commit() does not await an async function: pass async_to_sync(function) or a plain function"
_NEEDS_CONSTRAINTS: Final = (
    "constraint_checks_disabled() is refused, as in loaddata, because other events share the connection's settings:"
    " save the rows that others refer to first, or do this in a task"
)
_READ_COMPILERS: Final = frozenset({"SQLCompiler", "SQLAggregateCompiler"})
_load_backend: Final = cache(load_backend)

_log: Final = get_logger(__name__)


async def lend_transaction(call: CallScope, alias: str, earlier_calls: Sequence[CallScope]) -> None:
    """Give a call its `atomic` block and its thread.

    `earlier_calls` have run in the same transaction, and wait for its outcome.
    """
    block = call.django_state = AtomicBlock(call, alias)
    call.end_callbacks.append(block.end_call)
    if block.has_plugin:
        call.dbapi.leave_batch()
        # In another thread, a cache would not know that an earlier call has changed a row.
        call.thread = earlier_calls[-1].thread if earlier_calls else call.thread
    # By default, asgiref runs all of the ORM's async methods in one thread. A call that waits there for a row would
    # block the call that has locked it. So each call gets a context with its own thread. That is set directly, because
    # leaving `async with ThreadSensitiveContext()` would wait for the thread, even after a timeout.
    SyncToAsync.thread_sensitive_context.set(context := ThreadSensitiveContext())
    SyncToAsync.context_to_thread_executor[context] = call.thread
    AsyncToSync.executors.current = None  # otherwise, asgiref would prefer the thread of an async test
    if block.has_plugin:
        call.thread.keep_alive = True
        await call.thread.run(block.enter_for_plugin)


def _is_defined_by_django(method: object) -> bool:
    return bool(getattr(method, "__globals__", {}).get("__name__", "").startswith("django."))


class AtomicBlock:
    """The `atomic` block that stands for the event's transaction in Django.

    `is_leaving` becomes true when `_leave` begins, and tells Django's own call of `commit` from one by the handler.

    Without a plugin, the block is only entered when the handler first uses Django's connection, and only left if there
    are `on_commit` functions. Nothing can observe the difference, and it saves time.
    """

    def __init__(self, call: CallScope, alias: str) -> None:
        self.call, self.alias = call, alias
        self._settings = connections.settings[alias]
        self._original_class = original = _load_backend(self._settings["ENGINE"]).DatabaseWrapper
        transaction_methods = Atomic.__enter__, Atomic.__exit__, original.commit, original.rollback
        self.has_plugin = not all(map(_is_defined_by_django, transaction_methods))
        self._wrapper: Any = None
        self._hooks: list[_CommitHook] = []
        self.is_leaving = False

    @property
    def wrapper(self) -> Any:
        if self._wrapper is None:
            self._wrapper = _make_wrapper_class(self._original_class)(self._settings, self)
            self._atomic = Atomic(self.alias, savepoint=True, durable=False)
            self._atomic._from_testcase = True  # noqa: SLF001 - allows `durable=True` in it
            self._atomic.__enter__()
        return self._wrapper

    def enter_for_plugin(self) -> None:
        """Call this in the thread that the plugin will see."""
        _ = self.wrapper
        bypass_query_caches(self.alias)  # cacheops decides on a read before it needs a compiler

    async def send_tasks(self) -> None:
        """Run the `on_commit` functions that only send a task, as that of Celery's `delay_on_commit` does.

        Their tasks thus commit with the event. After the COMMIT, a crash or a lost answer would lose them for good.
        """
        wrapper = self._wrapper
        if wrapper is None or not wrapper.run_on_commit or wrapper.needs_rollback or self.call.dbapi.failure:
            return
        for savepoint_ids, function, robust in wrapper.take_hooks():
            # An error of a `robust` function must not fail the event, so that one waits for the COMMIT.
            if not robust and any(feature.only_sends_task(function) for feature in features.in_use()):
                await self.call.thread.run(function)
            else:
                self._hooks.append((savepoint_ids, function, robust))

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
        self._hooks += wrapper.take_hooks()
        if self._hooks or self.has_plugin:
            call.outcome_callbacks.append((self._leave, True))  # True runs it in the call's thread

    def _leave(self, outcome: TransactionOutcome) -> None:
        """Leave the block, in its thread, once the transaction has ended.

        If it is unknown whether the COMMIT has taken effect, `outcome.committed` is None. The block is then left as if
        it had, but without `on_commit`. A cache thus drops what the handler has changed, which is right in either case,
        and nothing announces a commit.
        """
        self.is_leaving = True
        if outcome.committed is None and self.has_plugin:
            _wait_for_old_session(self.alias, outcome.wait_sql)
        self._wrapper.run_on_commit = [
            (savepoint_ids, partial(_run_hook, self.call, function, robust=robust), False)
            for savepoint_ids, function, robust in (self._hooks if outcome.committed and self.call.succeeded else ())
        ]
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

        def __init__(self, database: dict[str, Any], block: AtomicBlock) -> None:
            super().__init__(database, block.alias)
            self._block, self._application = block, block.call.dbapi.application
            # For each hook: the object that identifies it (Django's set of savepoint ids), and how often each open
            # savepoint of the handler's SQLAlchemy session had been rolled back when the hook was added.
            self._hook_savepoints: list[tuple[object, dict[Savepoint, int]]] = []
            self.connection = _DriverConnection(block, self.Database)
            self.autocommit = True  # so that the block is the outermost one
            self._has_made_cursor = False
            self.inc_thread_sharing()
            if block.has_plugin:
                self.ops.compiler = partial(self._find_compiler, self.ops.compiler)

        def _find_compiler(self, find: Callable[[str], type], name: str) -> type:
            """A read that a cache answers sends no statement. But the cache needs a compiler for its key."""
            if name in _READ_COMPILERS:
                self._block.call.dbapi.use_elsewhere()
                bypass_query_caches(self.alias)
            return find(name)

        @property
        def mysql_server_data(self) -> Any:
            if self._application not in server_data:  # Django asks once for each wrapper
                with own_queries():
                    server_data[self._application] = super().mysql_server_data
            return server_data[self._application]

        def create_cursor(self, name: str | None = None) -> Any:
            if not self._has_made_cursor:
                self._block.call.dbapi.leave_batch()
                self._has_made_cursor = True
                # Django asks for this when it connects. Between two statements, the query would change ROW_COUNT().
                _ = self.mysql_server_data
            return super().create_cursor(name)

        def ensure_connection(self) -> None:
            """Do nothing, so that an async handler can enter the block on the event loop."""

        def disable_constraint_checking(self) -> NoReturn:
            self._block.call.dbapi.refuse(_NEEDS_CONSTRAINTS)

        def on_commit(self, func: Any, robust: bool = False) -> None:
            self._block.call.dbapi.leave_batch()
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
            with suppress(BaseException):  # it is logged, and a plugin must not take it for a failed COMMIT
                super().run_and_clear_commit_hooks()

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
    """Stands in for mysqlclient's connection, with only the members that Django uses."""

    encoders = None

    def __init__(self, block: AtomicBlock, driver: Any) -> None:
        self._block, self._driver = block, driver

    def cursor(self, cursor: Any = None, cursorclass: Any = None) -> Any:
        return class_like(cursor or cursorclass, DjangoCursor)(self._block.call, self._driver)

    def __getattr__(self, name: str) -> Any:
        raise Unsupported(name)

    def escape(self, value: object, _encoders: object = None) -> str:
        literal: str = self.cursor().escape(value)
        return literal

    def ping(self, *_: object, **__: object) -> None:
        """Do nothing, because the receiver repeats the call if its connection is lost."""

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

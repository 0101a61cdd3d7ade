"""Inside a handler, Django's connection is a wrapper around the event's transaction.

To Django, it is a connection inside `atomic`. So nested blocks become savepoints, `on_commit` waits, and nothing
commits. Django has no interface for this; `make test-django` runs it with the oldest and the newest version.
"""

from __future__ import annotations

import sys
from contextvars import Context, ContextVar, copy_context
from datetime import datetime
from functools import cache, cached_property, partial
from inspect import iscoroutinefunction
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final

import pymysql
from asgiref.sync import AsyncToSync, SyncToAsync, ThreadSensitiveContext
from django.core.exceptions import SynchronousOnlyOperation
from django.db import connections
from django.db.transaction import Atomic, TransactionManagementError
from django.db.utils import load_backend
from pymysql.constants import FIELD_TYPE

from orbit.runtime.logs import get_logger
from orbit.sdk.usercode.exceptions import class_name, details, line_of
from orbit.sdk.usercode.functions import called
from receiver.django.config import alias
from receiver.django.outbox import NoTransaction
from receiver.handler.call import AT_BEGIN
from receiver.handler.dbapi import INSIDE, Cursor
from receiver.handler.guard import Advice, NotAllowed
from receiver.handler.mistakes import Kind, Mistake
from receiver.handler.threads import close_django_connections
from receiver.handler.transaction import CURRENT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit.mysql.connection.session import Application
    from receiver.handler.dbapi import GuardedConnection
    from receiver.handler.transaction import CallScope

_LOAN: Final[ContextVar[_Loan | None]] = ContextVar("receiver_loan", default=None)
_INNER_ATOMIC: Final = "wrap the statement in an inner transaction.atomic(), and catch the error outside of it"
_CAUGHT: Final = Advice(f"the handler went on after an error of Django: {_INNER_ATOMIC}")
_NEEDS_ROLLBACK: Final = f"the handler went on after set_rollback() or an error of Django: {_INNER_ATOMIC}"
_ASYNC_ATOMIC: Final = Advice(
    "transaction.atomic does not work in async code: remove it, as a handler is atomic already, or use a plain def"
)
_ASYNC_HOOK: Final = "on_commit() does not await an async function: pass async_to_sync(function) or a plain function"
_MIDNIGHT: Final = datetime.min  # noqa: DTZ901 - only the time of day is used

_log: Final = get_logger(__name__)


def install() -> None:
    """Lend the transaction in every call of a handler from now on."""
    if _lend not in AT_BEGIN:
        AT_BEGIN.add(_lend)
        connections._connections = _Connections(connections._connections)  # noqa: SLF001


class _Connections:
    """Where Django keeps the connections of each thread. A loan follows its call into every thread instead."""

    def __init__(self, own: object) -> None:
        vars(self)["_own"] = own

    def __getattr__(self, name: str) -> Any:
        loan = _LOAN.get()
        return loan.wrapper if loan is not None and name == loan.alias else getattr(self._own, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._own, name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._own, name)


def _lend(call: CallScope) -> None:
    loan = _Loan(call)
    _LOAN.set(loan)
    # The ORM's async methods share one thread. A call that waits there for a row would block the call that has locked
    # it. Leaving `async with ThreadSensitiveContext()` would wait for the thread, even after a timeout.
    SyncToAsync.thread_sensitive_context.set(loan.thread)
    AsyncToSync.executors.current = None  # the thread of an async test would come first
    call.at_end.append(loan.end)


class _Loan:
    def __init__(self, call: CallScope) -> None:
        self._call = call
        self.alias = alias()
        self.thread = ThreadSensitiveContext()

    @cached_property
    def wrapper(self) -> Any:
        dbapi, database = self._call.dbapi, connections.settings[self.alias]
        original = load_backend(database["ENGINE"]).DatabaseWrapper
        if original.vendor != "mysql" or database["NAME"] != dbapi.application.database:
            dbapi.refuse("Django's database is not the receiver's, so its rows cannot commit with the event")
        return _lent(original)(database, self.alias, dbapi)

    def end(self) -> None:
        if (thread := SyncToAsync.context_to_thread_executor.pop(self.thread, None)) is not None:
            thread.submit(Context().run, close_django_connections)
            thread.shutdown(wait=False)
        if "wrapper" not in vars(self):
            return
        if self.wrapper.needs_rollback:
            if (error := self.wrapper.rollback_exc) is not None and self._call.returned:
                error.add_note(_CAUGHT)
            self._call.dbapi.fail(error or NotAllowed(_NEEDS_ROLLBACK))
        if self.wrapper.run_on_commit:
            self._call.after_commit.append(partial(self.wrapper.context.run, _run_hooks, self.wrapper.run_on_commit))


def _run_hooks(hooks: Iterable[tuple[object, Callable[[], object], bool]]) -> None:
    """Run the `on_commit` functions of one call. As in Django, an error skips the rest, unless it is `robust`."""
    call = CURRENT.get()
    _LOAN.set(None)
    CURRENT.set(None)
    for _, function, robust in hooks:
        try:
            if isinstance(result := function(), CoroutineType):
                result.close()
                _log.error("on_commit callback failed", reason=f"{result.__qualname__}() has not run: {_ASYNC_HOOK}")
        except BaseException as error:  # noqa: BLE001 - the event is committed, and other events' functions must run
            _log.error("on_commit callback failed", reason=f"{class_name(error)} at {line_of(error)}", **details(error))
            if call is not None and isinstance(error, NoTransaction):
                call.report(Mistake(Kind.LATE_TASK, line_of(error)))
            if not robust:
                return


@cache
def _lent(original: type) -> type:
    """Return a subclass of the project's own DatabaseWrapper."""
    servers: dict[Application, Any] = {}

    class Lent(original):  # type: ignore[misc]
        rollback_exc: Exception | None

        def __init__(self, database: dict[str, Any], name: str, dbapi: GuardedConnection) -> None:
            super().__init__(database, name)
            self._dbapi, self._application = dbapi, dbapi.application
            self.connection = _Connection(dbapi, self.Database)
            self.in_atomic_block = True
            self.atomic_blocks = [Atomic(name, savepoint=True, durable=False)]
            self.inc_thread_sharing()

        @property
        def mysql_server_data(self) -> Any:
            if self._application not in servers:  # Django asks once for each wrapper
                servers[self._application] = super().mysql_server_data
            return servers[self._application]

        def on_commit(self, func: Any, robust: bool = False) -> None:
            if callable(func) and (iscoroutinefunction(inner := called(func)) or isinstance(inner, SyncToAsync)):
                self._dbapi.refuse(_ASYNC_HOOK)
            self.context = copy_context()
            # Django only knows its own savepoints, and not those of `transaction.session`.
            before = {one: one.rollbacks for one in INSIDE.get()}

            def unless_undone() -> object:
                return func() if all(one.rollbacks == count for one, count in before.items()) else None

            super().on_commit(unless_undone if callable(func) else func, robust)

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
            # A block in which an error was caught ends without one, and Django undoes all of it without a word.
            if self.rollback_exc is not None and sys.exception() is None:
                self.rollback_exc.add_note(_CAUGHT)
                self._dbapi.fail(self.rollback_exc)
            self.rollback_exc = None
            super().savepoint_rollback(sid)

        def close(self) -> None:
            """Do nothing. Code for workers often calls `close_old_connections`, and the receiver has its own checks."""

    return Lent


class _Connection:
    """The part of mysqlclient's connection that Django uses inside `atomic`."""

    def __init__(self, dbapi: GuardedConnection, driver: Any) -> None:
        self.cursor = partial(_Cursor, dbapi, driver)
        self.commit, self.rollback, self.close = dbapi.commit, dbapi.rollback, dbapi.close


class _Cursor(Cursor):
    """Has the exceptions of Django's driver, which can be mysqlclient, and the values that Django asks of it."""

    def __init__(self, dbapi: GuardedConnection, driver: Any) -> None:
        super().__init__(dbapi)
        self._driver = driver
        escape = dbapi.escape
        # Django writes this prefix itself.
        self.escape = self.literal = lambda value: escape(value).removeprefix("_binary ")

    def query(self, sql: str | bytearray) -> None:
        try:
            super().query(sql)
        except pymysql.Error as error:
            raise getattr(self._driver, type(error).__name__)(*error.args) from None
        result: Any = self._result
        times = {at for at, column in enumerate(result.description or ()) if column[1] == FIELD_TYPE.TIME}
        if times:
            result.rows = tuple(
                tuple(
                    (_MIDNIGHT + one).time() if at in times and one is not None else one for at, one in enumerate(row)
                )
                for row in result.rows
            )

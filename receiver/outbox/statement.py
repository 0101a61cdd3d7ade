"""`outbox.task()`: a task's INSERT as a SQLAlchemy statement, which the application executes in its transaction.

The rest of this module guards against the mistakes that would lose a task or submit it wrongly: a statement that is
never executed, a connection with autocommit or in a tenant's database, and an `after` with an unknown key. For that,
importing this module adds event listeners to all SQLAlchemy engines. They leave the application's own statements alone.
The import also wraps `Session.get_bind`, so that a session with `binds` (an engine for each model or table) finds an
engine for the outbox. For a session with a replica, see `routing`.
"""

from __future__ import annotations

import sys
import warnings
import weakref
from contextvars import ContextVar
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final, Unpack

from sqlalchemy import Engine, TextClause, event
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session

from orbit.error_numbers import NO_SUCH_SAVEPOINT
from orbit.runtime.logs import get_logger
from orbit.sdk import InvalidRequest
from receiver.core.handler.current import BEFORE_SUBMIT_CHECKS, CURRENT_CALL
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.records.outbox.advice import outbox_advice
from receiver.outbox import after, placement, tenants
from receiver.outbox.autocommit import has_autocommit
from receiver.outbox.poll_timer import note_write
from receiver.outbox.records.inserts import query_for_keys
from receiver.outbox.records.progress import progress_query
from receiver.outbox.records.sqlalchemy_insert import TaskInsert, build_core_insert, to_named_style
from receiver.outbox.request import build_row
from receiver.outbox.routing import route_like_flushes

if TYPE_CHECKING:
    from collections.abc import Callable

    from sqlalchemy.engine import ExceptionContext

    from receiver.core.handler.scope import CallScope
    from receiver.outbox.records.inserts import CompanionWrite
    from receiver.outbox.request import Options

NOT_EXECUTED_MESSAGE: Final = (
    "outbox.task() or statement() made a statement that was never executed: pass it to execute() of SQLAlchemy or of"
    " the handler's transaction, with await if that is async. With Django, call the task's submit(), or"
    " receiver.django.outbox.submit"
)

_NEWEST_GUARD: Final[ContextVar[Callable[[], _ExecutionGuard | None]]] = ContextVar("newest task", default=lambda: None)
"""A strong reference would keep the guard alive, and so delay its warning."""

_log: Final = get_logger(__name__)


class _ProgressQuery(TextClause):
    """This has its own class, so that the wrapper of `get_bind` recognises it."""

    inherit_cache = True


class _CompanionStatement(TextClause):
    """A statement that must commit with a task's INSERT, such as one that stores a large message.

    It has its own class, so that `_require_transaction` and the wrapper of `get_bind` recognise it.
    """

    inherit_cache = True


PROGRESS: Final = _ProgressQuery(to_named_style(progress_query()))


def task(handler: str, payload: object, *, key: str, **options: Unpack[Options]) -> TaskInsert:
    """Return the INSERT of a task. Execute it in the transaction that writes your rows. This contacts nobody.

    After the COMMIT, a running receiver submits the task. The same key with the same content is one task; with other
    content, executing raises IntegrityError. The options are those of `OrbitClient.submit`. `queue_id` is only needed
    if receivers of several queues share the database. Its default is the event's queue in a handler, and otherwise
    ORBIT_QUEUE_ID. With `after`, the task waits until the tasks with these keys have succeeded.

    Raises InvalidRequest for a task that Orbit would refuse because of its form.
    """
    return build_insert(build_row(handler, payload, key, options))


def build_insert(row: dict[str, Any]) -> TaskInsert:
    """Return the INSERT for a task's column values, as `receiver.outbox.request.build_row` makes them.

    Call this directly from the function that the application has called, because the warning about an unexecuted
    statement names that function's caller.
    """
    if (call := CURRENT_CALL.get()) is None:
        # `receiver.django` adds a check here. It refuses inside Django's `atomic`, which this statement could not join.
        for check in BEFORE_SUBMIT_CHECKS:
            check()
    caller = sys._getframe(2)  # noqa: SLF001 - documented
    awaited_keys = after.required_keys(row)
    # SQLAlchemy has to ask the guard for the request when it executes the statement, and that is how the guard notices
    # the execution.
    guard = _ExecutionGuard(row.pop("request_hex"), caller.f_code.co_filename, caller.f_lineno)
    _NEWEST_GUARD.set(weakref.ref(guard))
    if call is not None:
        call.end_callbacks.append(partial(guard.fail_call_if_unexecuted, call))
    insert = build_core_insert(row, guard.provide_request_hex)
    insert.key, insert.awaited_keys, insert.queue_id = row["operation_key"], awaited_keys, row["queue_id"]
    return insert


def build_companion_statement(write: CompanionWrite) -> TextClause:
    sql, values = write
    return _CompanionStatement(to_named_style(sql)).bindparams(
        **{name: value for name, value in values.items() if f"%({name})s" in sql}
    )


class _ExecutionGuard:
    """Notices whether its statement was executed, because a task that is built and dropped would be lost silently."""

    def __init__(self, request_hex: str, file: str, line: int) -> None:
        self._request_hex, self._file, self._line = request_hex, file, line
        self._is_unexecuted, self._is_excused = True, False

    def provide_request_hex(self) -> str:
        self._is_unexecuted = False
        note_write()
        return self._request_hex

    def excuse(self) -> None:
        """Do not warn if the statement is never executed, because the application has already got a database error.

        A handler still fails for it, because the handler may have caught the error and gone on.
        """
        self._is_excused = True

    def fail_call_if_unexecuted(self, call: CallScope) -> None:
        if self._is_unexecuted:
            self._is_unexecuted = False  # the failure reports the mistake, so `__del__` need not warn too
            call.dbapi.fail(NotAllowed(NOT_EXECUTED_MESSAGE))

    def __del__(self) -> None:
        if self._is_unexecuted and not self._is_excused:
            _log.error("task not submitted", reason=NOT_EXECUTED_MESSAGE, line=f"{self._file}:{self._line}")
            warnings.warn_explicit(NOT_EXECUTED_MESSAGE, RuntimeWarning, self._file, self._line)


def excuse_newest_statement() -> None:
    """Call this when an error may have kept the task statement that was last built in this context from running."""
    if guard := _NEWEST_GUARD.get()():
        guard.excuse()


@event.listens_for(Engine, "handle_error")
def _add_advice(context: ExceptionContext) -> None:
    """Add advice to errors of the outbox's INSERT, because MySQL's own messages do not say what is wrong."""
    # Any database error counts, not only the INSERT's own. A session flushes its pending rows before it executes a
    # statement, so an error in one of those keeps the INSERT from running.
    excuse_newest_statement()
    if context.sqlalchemy_exception is not None and (advice := outbox_advice(context.original_exception)):
        context.sqlalchemy_exception.add_detail(advice)


def _require_transaction(cursor: Any, context: Any) -> None:
    """With autocommit, the task would be submitted although the application rolls back, or fails a moment later."""
    if isinstance(context.invoked_statement, TaskInsert | _CompanionStatement):
        if not has_autocommit(context.root_connection):
            return
        # Even with autocommit, the application may have executed BEGIN, which not every driver notices. So test it with
        # a savepoint: outside of a transaction, it ends with its own statement, and releasing it fails.
        try:
            cursor.execute("SAVEPOINT receiver_outbox")
            cursor.execute("RELEASE SAVEPOINT receiver_outbox")
        except context.dialect.loaded_dbapi.Error as error:
            if error.args[:1] != (NO_SUCH_SAVEPOINT,):
                raise
            raise InvalidRequest(
                "outbox.task needs a transaction, but this connection has autocommit: turn that off, or execute BEGIN"
            ) from None


@event.listens_for(Engine, "do_execute")
def _execute_in_right_database(cursor: Any, text: str, values: object, context: Any) -> bool:
    """Return whether this has executed the statement in SQLAlchemy's place."""
    statement = context.invoked_statement
    if not isinstance(statement, TaskInsert | _CompanionStatement | _ProgressQuery):
        return False
    _require_transaction(cursor, context)
    place = placement.find_place(context)
    placed = placement.qualify(text, place)
    if isinstance(statement, TaskInsert):
        _require_awaited_keys(cursor, statement, place)
        placed = tenants.only_in(placed, place.expected) if place.expected else placed
    elif isinstance(statement, _CompanionStatement) and place.expected:
        tenants.require_current(cursor, place.expected)
    if placed == text:
        return False
    try:
        _execute_instead(cursor, placed, values, context)
    except context.dialect.loaded_dbapi.Error as error:
        if place.expected and tenants.is_wrong_database_error(error):
            tenants.require_current(cursor, place.expected)
        raise
    return True


def _execute_instead(cursor: Any, text: str, values: object, context: Any) -> None:
    """Go on as SQLAlchemy would with this text, because it skips the listeners after one that has executed."""
    listeners = list(context.dialect.dispatch.do_execute)
    later = listeners[listeners.index(_execute_in_right_database) + 1 :]
    if not any(listener(cursor, text, values, context) for listener in later):
        context.dialect.do_execute(cursor, text, values, context)


def _require_awaited_keys(cursor: Any, insert: TaskInsert, place: placement.Place) -> None:
    if insert.awaited_keys:
        cursor.execute(placement.qualify(query_for_keys(insert.awaited_keys, insert.queue_id), place), ())
        after.check_keys_exist(insert.awaited_keys, cursor.fetchall())


def _fall_back_to_only_engine(get_bind: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `Session.get_bind`, so that a statement for the outbox uses the session's only engine.

    A session with `binds` would otherwise know no engine for the outbox's table.

    A listener for `do_orm_execute` could choose it too, but would change how all queries of the application are run.
    """

    @wraps(get_bind)
    def get_bind_or_only_engine(session: Any, *arguments: Any, **options: Any) -> Any:
        try:
            return get_bind(session, *arguments, **options)
        except UnboundExecutionError as error:
            if isinstance(options.get("clause"), TaskInsert | _CompanionStatement | _ProgressQuery):
                # SQLAlchemy 2.0 has no public attribute for a session's engines.
                binds = session.binds if hasattr(session, "binds") else session._Session__binds  # noqa: SLF001 - in 2.0
                if len(engines := set(binds.values())) == 1:
                    return engines.pop()
                error.add_note('name the database of the task: execute(task, bind_arguments={"mapper": YourModel})')
            raise

    return get_bind_or_only_engine


Session.get_bind = _fall_back_to_only_engine(Session.get_bind)  # type: ignore[method-assign]
route_like_flushes(TaskInsert, _CompanionStatement)

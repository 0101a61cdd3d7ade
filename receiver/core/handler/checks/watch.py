"""Detects that the user's handler writes through another connection than that of its event's transaction.

Such a write does not commit with the event, so it can be doubled or lost. Hooks in SQLAlchemy and Django therefore see
each statement. All hooks are installed once for the process, and do nothing for code that does not belong to a call.
"""

from __future__ import annotations

import sys
from functools import cache, wraps
from typing import TYPE_CHECKING, Any, Final

from greenlet import getcurrent

from orbit.runtime.exceptions import line_among
from receiver.core import passed_work
from receiver.core.after_import import call_after_import
from receiver.core.handler.checks.awaits import install_unawaited_hook
from receiver.core.handler.checks.background_work import BACKGROUND_WORK, active_call, mark_as_work_of_call, stack_lines
from receiver.core.handler.checks.left_tasks import create_and_note
from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.mistakes import ACCEPT_VARIABLE, JOIN, Mistake, MistakeKind
from receiver.core.handler.sql.cursor import Cursor
from receiver.core.handler.sql.dbapi import is_own_query
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.orm.watch import OBSERVERS, STATEMENT_CHECK, is_for_database
from receiver.core.orm.writes import is_write

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sqlalchemy import Connection

    from receiver.core.handler.function import UserFunction
    from receiver.core.handler.scope import CallScope

_DJANGO_CURSORS: Final = "django.db.backends.utils"
_OUTSIDE_WRITE_MESSAGE: Final = (
    "a write through another connection would not commit with the event: use the handler's transaction, or your own"
    f" session inside {JOIN}, in the handler's own thread. If the write may be repeated, set {ACCEPT_VARIABLE}=1"
)
STALE_READ: Final = (
    "another connection cannot see what your code has committed, because the real COMMIT comes later: read in the same"
    f" thread, with the same alias of Django, or through a session inside {JOIN}"
)
_REPLICA: Final = (
    "a replica lacks the rows of the latest results: let your router's db_for_read choose the primary while its"
    " connection is in_atomic_block"
)


def install_hooks() -> None:
    """Install the hooks that are not installed yet. Django's hook can only be installed once Django is imported."""
    install_unawaited_hook()
    _install_sqlalchemy_hook()
    passed_work.follow_threads(mark_as_work_of_call)
    passed_work.follow_tasks(create_and_note)
    if hasattr(sys.modules.get(_DJANGO_CURSORS), "CursorWrapper"):
        _install_django_hook()
    else:
        _install_import_hook()


def report_late_write(call: CallScope, function: UserFunction) -> None:
    """Report a use of the transaction after the handler has returned. A failed call needs no such report."""
    if call.succeeded:
        line = find_user_line(call)
        # In the thread of Django's async methods, the stack has no user code, so name the handler's definition.
        call.report(Mistake(MistakeKind.LATE_WRITE, (function.line or line) if "/asgiref/" in line else line))


@cache
def _install_sqlalchemy_hook() -> None:
    def before(connection: Connection, cursor: Any, sql: str) -> None:
        if not isinstance(cursor, Cursor):
            _before_outside_statement(cursor, sql, is_mysql=connection.dialect.name == "mysql")

    OBSERVERS.append(before)


@cache
def _install_import_hook() -> None:
    """Cover a handler that imports Django during its call."""
    call_after_import(_DJANGO_CURSORS, _install_django_hook)


@cache
def _install_django_hook() -> None:
    # Django's public `execute_wrapper` only applies to one connection of one thread, and we cannot know which ones a
    # handler will use. So patch the method through which every cursor of Django executes.
    cursors = sys.modules[_DJANGO_CURSORS].CursorWrapper
    execute: Callable[..., Any] = cursors._execute_with_wrappers  # noqa: SLF001

    @wraps(execute)
    def watched(self: Any, sql: object, *arguments: Any, **options: Any) -> Any:
        if not isinstance(getattr(self.cursor, "cursor", None), Cursor):
            is_mysql = self.db.vendor == "mysql"
            if is_mysql and (check := STATEMENT_CHECK.get()) is not None:
                check(self.db, self.cursor, str(sql))
            _before_outside_statement(self.cursor, str(sql), is_mysql=is_mysql)
            if is_mysql:
                _refuse_replica(self.cursor, self.db.settings_dict["NAME"])
        return execute(self, sql, *arguments, **options)

    cursors._execute_with_wrappers = watched  # noqa: SLF001


def _before_outside_statement(cursor: Any, sql: str, *, is_mysql: bool) -> None:
    if is_mysql:
        _check_outside_write(cursor, sql)
    if (call := active_call()) is not None:
        may_be_stale = is_mysql and call.peers.have_committed_rows and not (is_own_query() or is_write(sql))
        if may_be_stale and _is_for_our_database(call, cursor, sql):
            call.dbapi.refuse(STALE_READ)
        # A thread that the handler has started must not wait for the event loop, which may be waiting for that thread.
        call.dbapi.use_elsewhere(may_block=CURRENT_CALL.get() is not None)


def _refuse_replica(cursor: Any, database: str) -> None:
    """A router of Django sends reads there unasked, and a call would then miss the rows of the one before it."""
    call = active_call()
    if call is None or call.django_state is None or is_own_query() or database != call.dbapi.application.database:
        return
    cursor.execute("SHOW VARIABLES WHERE Variable_name IN ('read_only', 'innodb_read_only') AND Value = 'ON'")
    if cursor.fetchall():
        call.dbapi.refuse(_REPLICA)


def _check_outside_write(cursor: Any, sql: str) -> None:
    """Raise NotAllowed and fail the event if a handler is about to write to our database through another connection.

    If it is too late to keep the event from being stored, the write goes ahead, and is reported.
    RECEIVER_ACCEPT_OUTSIDE_WRITES switches both off.
    """
    call, work = CURRENT_CALL.get(), None
    if call is None and (work := BACKGROUND_WORK.get()) is not None:
        call = work.call
    if call is None:
        return
    if call.mistakes.accept_outside_writes or not (is_write(sql) and _is_for_our_database(call, cursor, sql)):
        return
    if work is None:
        if not call.succeeded:
            call.dbapi.refuse(_OUTSIDE_WRITE_MESSAGE)
        call.report(Mistake(MistakeKind.OUTSIDE_WRITE, find_user_line(call)))
        return
    # This is another thread, so the call can end at any moment.
    if not call.dbapi.ended:
        call.dbapi.fail(refusal := NotAllowed(_OUTSIDE_WRITE_MESSAGE))
        # If the call has ended just now, its event may be stored in spite of the failure. No retry would then repeat a
        # refused write, so it is let through and only reported.
        if not call.dbapi.ended:
            raise refusal
    call.report(Mistake(MistakeKind.OUTSIDE_WRITE, find_user_line(call, work.lines)))


def _is_for_our_database(call: CallScope, cursor: Any, sql: str) -> bool:
    return is_for_database(cursor, sql, call.dbapi.application.server_id, call.dbapi.application.database)


def find_user_line(call: CallScope, started_at: Sequence[str] = ()) -> str:
    """Return the user's line that has led here.

    An async library runs its work in a greenlet, a task or a thread, whose stack lacks the caller. So this also looks
    at the greenlet's parent, at the code that has handed the work to a thread, and at what the handler is awaiting.
    """
    awaiting = []
    coroutine = None if call.task is None else call.task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        awaiting.append(f"{frame.f_code.co_filename}:{frame.f_lineno}")
        coroutine = getattr(coroutine, "cr_await", None)
    parent = stack_lines(getattr(getcurrent().parent, "gr_frame", None))
    return line_among([*awaiting, *started_at, *parent, *stack_lines(sys._getframe())])  # noqa: SLF001 - documented

"""Detects that the user's handler writes through another connection than that of its event's transaction.

Such a write does not commit with the event, so it can be doubled or lost. Hooks in SQLAlchemy and Django therefore see
each statement. All hooks are installed once for the process, and do nothing for code that does not belong to a call.
"""

from __future__ import annotations

import sys
from contextlib import contextmanager, suppress
from functools import cache, wraps
from typing import TYPE_CHECKING, Any, Final

from greenlet import getcurrent
from sqlalchemy import Engine, event

from orbit.mysql.connection.session import SERVER_ID
from orbit.runtime.exceptions import line_among
from receiver.core.after_import import call_after_import
from receiver.core.handler.checks.awaits import install_unawaited_hook
from receiver.core.handler.checks.background_work import (
    BACKGROUND_WORK,
    STATEMENT_CHECK,
    active_call,
    install_thread_hooks,
    stack_lines,
)
from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.mistakes import ACCEPT_VARIABLE, JOIN, Mistake, MistakeKind
from receiver.core.handler.sql.cursor import Cursor
from receiver.core.handler.sql.guard import NotAllowed, is_write

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from orbit.mysql.connection.application import Application, Server
    from receiver.core.handler.function import UserFunction
    from receiver.core.handler.scope import CallScope

SERVER_AND_DATABASE: Final = f"SELECT {SERVER_ID}, DATABASE()"

_DJANGO_CURSORS: Final = "django.db.backends.utils"
_OUTSIDE_WRITE_MESSAGE: Final = (
    "a write through another connection would not commit with the event: use the handler's transaction, or your own"
    f" session inside {JOIN}, in the handler's own thread. If the write may be repeated, set {ACCEPT_VARIABLE}=1"
)


def install_hooks() -> None:
    """Install the hooks that are not installed yet. Django's hook can only be installed once Django is imported."""
    install_unawaited_hook()
    _install_sqlalchemy_hook()
    install_thread_hooks()
    if hasattr(sys.modules.get(_DJANGO_CURSORS), "CursorWrapper"):
        _install_django_hook()
    else:
        _install_import_hook()


@contextmanager
def checking_statements(check: Callable[[Any, Any, str], None]) -> Iterator[None]:
    """Outside of a handler, call `check` before each statement that a block or its threads send to any MySQL.

    It gets SQLAlchemy's or Django's connection, the cursor and the SQL.
    """
    install_hooks()
    token = STATEMENT_CHECK.set(check)
    try:
        yield
    finally:
        STATEMENT_CHECK.reset(token)


def report_late_write(call: CallScope, function: UserFunction) -> None:
    """Report a use of the transaction after the handler has returned. A failed call needs no such report."""
    if call.succeeded:
        line = find_user_line(call)
        # In the thread of Django's async methods, the stack has no user code, so name the handler's definition.
        call.report(Mistake(MistakeKind.LATE_WRITE, (function.line or line) if "/asgiref/" in line else line))


@cache
def _install_sqlalchemy_hook() -> None:
    def before(cursor: Any, statement: str, *rest: Any) -> None:
        # The three events have different arguments, but the last is always SQLAlchemy's execution context.
        if not isinstance(cursor, Cursor):
            context = rest[-1]
            _before_outside_statement(
                context.root_connection, cursor, statement, is_mysql=context.dialect.name == "mysql"
            )

    for name in ("do_execute", "do_execute_no_params", "do_executemany"):
        event.listen(Engine, name, before)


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
            _before_outside_statement(self.db, self.cursor, sql, is_mysql=self.db.vendor == "mysql")
        return execute(self, sql, *arguments, **options)

    cursors._execute_with_wrappers = watched  # noqa: SLF001


def _before_outside_statement(sender: object, cursor: Any, sql: object, *, is_mysql: bool) -> None:
    if is_mysql and (check := STATEMENT_CHECK.get()) is not None:
        check(sender, cursor, str(sql))
    elif is_mysql:
        _check_outside_write(cursor, str(sql))
    if (call := active_call()) is not None:
        # A thread that the handler has started must not wait for the event loop, which may be waiting for that thread.
        call.dbapi.use_elsewhere(may_block=CURRENT_CALL.get() is not None)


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
    if call.mistakes.accept_outside_writes or not writes_to(call.dbapi.application, cursor, sql):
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


def writes_to(ours: Application | Server, cursor: Any, sql: str) -> bool:
    """Whether a statement for this cursor writes to our database. It asks, because a server has many addresses."""
    if not is_write(sql):
        return False
    server = database = None
    with suppress(Exception):  # after an error, the server is not MySQL, or the statement itself will fail too
        cursor.execute(SERVER_AND_DATABASE)
        ((server, database),) = cursor.fetchall()
    return server == ours.server_id and (database == ours.database or f"{ours.database}." in sql.replace("`", ""))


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

"""Tracks the work that the user's handler passes to a thread or to a thread pool.

`watch` must know to which call a statement belongs, but threads and pools do not inherit context variables. So this
module patches both, to set `BACKGROUND_WORK`.

Only that variable, or `STATEMENT_CHECK`, is passed on. With the whole context, a thread would also get the Django
connection that uses the event's transaction, and the application's own variables, and so behave differently than it
does outside of a handler.
"""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from functools import cache, partial, wraps
from threading import Thread
from traceback import walk_stack
from typing import TYPE_CHECKING, Any, Final

from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.threads import THREAD_NAME

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType

    from receiver.core.handler.scope import CallScope

BACKGROUND_WORK: Final[ContextVar[BackgroundWork | None]] = ContextVar("receiver_handed", default=None)
"""A thread-local value would be wrong, because a worker thread of anyio that a handler has started later serves others.
That thread runs each job in its caller's context, so those jobs do not see this variable.
"""
STATEMENT_CHECK: Final[ContextVar[Callable[[Any, Any, str], None] | None]] = ContextVar("receiver_check", default=None)
"""See `watch.checking_statements`. Like `BACKGROUND_WORK`, it is passed on to threads."""


class BackgroundWork:
    """One job of a pool, or a whole thread, that `call` has started.

    `lines` is the stack at that moment, so that a report can name the handler's line.
    """

    def __init__(self, call: CallScope) -> None:
        self.call = call
        self.lines = stack_lines(sys._getframe())  # noqa: SLF001 - documented


def _run_with(
    variable: ContextVar[Any], value: object, function: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    token = variable.set(value)
    try:
        return function(*args, **kwargs)
    finally:
        variable.reset(token)


def _marked_runner() -> Callable[..., Any] | None:
    """Return a function that calls its argument as work of the running code, or None if nobody watches that code."""
    if (call := active_call()) is not None:
        return partial(_run_with, BACKGROUND_WORK, BackgroundWork(call))
    check = STATEMENT_CHECK.get()
    return None if check is None else partial(_run_with, STATEMENT_CHECK, check)


def stack_lines(innermost: FrameType | None) -> list[str]:
    """Return a stack as `file:number`, outermost call first, without the code that runs the event loop."""
    if innermost is None:
        return []
    lines = []
    for frame, number in walk_stack(innermost):
        if frame.f_globals.get("__name__") == "asyncio.events":
            break
        lines.append(f"{frame.f_code.co_filename}:{number}")
    return lines[::-1]


@cache
def install_thread_hooks() -> None:
    """Patch `ThreadPoolExecutor.submit` and `Thread.start`, once per process, to mark a handler's work."""
    submit: Callable[..., Any] = ThreadPoolExecutor.submit
    start = Thread.start

    @wraps(submit)
    def submit_marked(pool: ThreadPoolExecutor, /, *arguments: Any, **options: Any) -> Any:
        # Python 3.14 has a subclass that pickles its jobs for other interpreters.
        if (run := _marked_runner()) is not None and type(pool).__module__ != "concurrent.futures.interpreter":
            arguments = (run, *arguments)
        return submit(pool, *arguments, **options)

    @wraps(start)
    def start_marked(self: Thread) -> None:
        # The receiver's own threads for handlers (THREAD_NAME) already get the call's context. A thread with an `ident`
        # was started before, and `start` is about to refuse it.
        if (run := _marked_runner()) is not None and self.name != THREAD_NAME and self.ident is None:
            # A pool's thread is not marked, because it later runs the jobs of other callers too.
            target = getattr(self, "_target", None)
            if getattr(target, "__module__", None) != ThreadPoolExecutor.__module__:
                _mark_thread(self, run)
        start(self)

    ThreadPoolExecutor.submit = submit_marked  # type: ignore[method-assign,assignment]
    Thread.start = start_marked  # type: ignore[method-assign]


def active_call() -> CallScope | None:
    """Return the call to which the running code or its thread belongs, unless that call has ended."""
    call = CURRENT_CALL.get()
    if call is None and (work := BACKGROUND_WORK.get()) is not None:
        call = work.call
    return None if call is None or call.dbapi.ended else call


def _mark_thread(thread: Thread, runner: Callable[..., Any]) -> None:
    run, members = thread.run, vars(thread)
    # Other code may have replaced `run` on this instance too. That replacement is put back when the thread starts.
    instance_override = {"run": run} if "run" in members else {}

    def run_marked(*_: object) -> None:  # Sentry wraps `run`, and passes the thread as an argument
        del members["run"]  # this breaks the reference cycle between the thread and this function
        members.update(instance_override)
        runner(run)

    members["run"] = run_marked

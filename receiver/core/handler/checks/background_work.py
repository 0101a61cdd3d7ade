"""Tracks the work that the user's handler passes to a thread or to a thread pool.

`watch` must know to which call a statement belongs, but threads and pools do not inherit context variables. Only
`BACKGROUND_WORK` is passed on. With the whole context, a thread would also get the Django connection that uses the
event's transaction, and the application's own variables, and so behave differently than it does outside of a handler.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar
from functools import partial
from threading import Thread
from traceback import walk_stack
from typing import TYPE_CHECKING, Final

from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.threads import THREAD_NAME
from receiver.core.passed_work import Runner, run_with

if TYPE_CHECKING:
    from types import FrameType

    from receiver.core.handler.scope import CallScope

BACKGROUND_WORK: Final[ContextVar[BackgroundWork | None]] = ContextVar("receiver_handed", default=None)
"""A thread-local value would be wrong, because a worker thread of anyio that a handler has started later serves others.
That thread runs each job in its caller's context, so those jobs do not see this variable.
"""


class BackgroundWork:
    """One job of a pool, or a whole thread, that `call` has started.

    `lines` is the stack at that moment, so that a report can name the handler's line.
    """

    def __init__(self, call: CallScope) -> None:
        self.call = call
        self.lines = stack_lines(sys._getframe())  # noqa: SLF001 - documented


def mark_as_work_of_call(thread: Thread | None) -> Runner | None:
    """The receiver's own threads for handlers already get the call's context."""
    if (call := active_call()) is None or (thread is not None and thread.name == THREAD_NAME):
        return None
    return partial(run_with, BACKGROUND_WORK, BackgroundWork(call))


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


def active_call() -> CallScope | None:
    """Return the call to which the running code or its thread belongs, unless that call has ended."""
    call = CURRENT_CALL.get()
    if call is None and (work := BACKGROUND_WORK.get()) is not None:
        call = work.call
    return None if call is None or call.dbapi.ended else call

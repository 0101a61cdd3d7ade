"""Fails an event whose handler returns while an asyncio task that it has started still runs.

Such a task could write after the call has ended, and the event would be stored without that write.
"""

from __future__ import annotations

from inspect import iscoroutine
from typing import TYPE_CHECKING, Any

from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.sql.guard import NotAllowed

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from receiver.core.handler.scope import CallScope


def create_and_note(create_task: Callable[[], asyncio.Task[Any]]) -> asyncio.Task[Any]:
    task = create_task()
    if (call := CURRENT_CALL.get()) is not None and not call.dbapi.ended and task.get_loop() is call.dbapi.loop:
        call.started_tasks.add(task)
    return task


def refuse_left_tasks(call: CallScope) -> None:
    """Call this when the function has returned."""
    for task in list(call.started_tasks):
        # What is no coroutine is the event loop's own work, such as closing an async generator.
        if not (task.done() or task.cancelling()) and iscoroutine(coroutine := task.get_coro()):
            call.dbapi.fail(
                NotAllowed(
                    f"the handler returned while its asyncio task {coroutine.__qualname__}() was still running: await"
                    " or cancel it. Start what must outlive a call before the receiver, or through"
                    " contextvars.Context().run"
                )
            )

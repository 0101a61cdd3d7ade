"""Run a program's coroutine, and do not wait without end for what is left of it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

REST_S: Final = 2.0
"""How long the remaining tasks may take to end after they were cancelled."""

T = TypeVar("T")


def run(
    work: Coroutine[Any, Any, T],
    *,
    new_loop: Callable[[], asyncio.AbstractEventLoop] = asyncio.new_event_loop,
) -> T:
    """Like `asyncio.run`, but wait at most REST_S for tasks that ignore their cancellation, and for no thread.

    `asyncio.run` waits for both without a limit, for example for a thread that asks a name server. It also replaces the
    loop that the application has set for this thread, which tasks in child processes get from `get_event_loop`.
    """
    loop = new_loop()
    try:
        return loop.run_until_complete(work)
    finally:
        try:
            loop.run_until_complete(_end_rest())
        finally:
            loop.close()


async def _end_rest() -> None:
    loop = asyncio.get_running_loop()
    rest = asyncio.all_tasks() - {asyncio.current_task()}
    for task in rest:
        task.cancel()
    if rest:
        await asyncio.wait(rest, timeout=REST_S)
    await asyncio.wait({asyncio.ensure_future(loop.shutdown_asyncgens())}, timeout=REST_S)

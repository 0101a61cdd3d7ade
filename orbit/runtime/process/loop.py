"""Run a program's coroutine, and end the tasks that run beside it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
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


@asynccontextmanager
async def cancelled_at_exit(*tasks: asyncio.Task[Any]) -> AsyncIterator[None]:
    """However this context ends, cancel the tasks and wait for them. Unlike a TaskGroup, raise none of their errors."""
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


async def _end_rest() -> None:
    loop = asyncio.get_running_loop()
    rest = asyncio.all_tasks() - {asyncio.current_task()}
    for task in rest:
        task.cancel()
    if rest:
        await asyncio.wait(rest, timeout=REST_S)
    await asyncio.wait({asyncio.ensure_future(loop.shutdown_asyncgens())}, timeout=REST_S)

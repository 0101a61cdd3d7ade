"""Let the `sync_to_async` calls of an eager async task, such as those of Django's ORM, run in the caller's thread.

Under ASGI, asgiref has one thread for all blocking code of a request. If that thread only waited for the task, the task
would wait for it in turn. `async_to_sync` makes it serve such calls, which then also see the caller's transaction.

The coroutine itself still runs on the loop of `loops`. `async_to_sync` would give it a new loop for each call, which
breaks shared clients, or that of the server, which a blocking task would stall.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from asgiref.local import Local
from asgiref.sync import AsyncToSync, async_to_sync

from receiver.celery.tracer import loops


def run_coroutine(coroutine: Coroutine[Any, Any, object]) -> object:
    """Like `loops.run`. A caller with a running loop, such as an async view, passes on the thread that serves it."""
    call = _CoroutineCall(coroutine)
    if asyncio._get_running_loop() is not None:  # noqa: SLF001
        return call.wait()

    async def wait() -> object:
        return call.wait()  # this blocks a loop that has nothing else to do

    try:
        return async_to_sync(wait, force_new_loop=True)()
    finally:
        call.cancel()  # after an interrupt of the caller, nobody would serve the task


class _CoroutineCall:
    """Takes asgiref's executor along to another thread, which asgiref only does for threads that it has started."""

    def __init__(self, coroutine: Coroutine[Any, Any, object]) -> None:
        self._coroutine = coroutine
        self._task: asyncio.Task[Any] | None = None

    def wait(self) -> object:
        executor, context = getattr(AsyncToSync.executors, "current", None), copy_context()
        try:
            return context.run(loops.run_coroutine, self._run(executor))
        finally:
            for variable, value in context.items():
                # The values of asgiref's locals now belong to the loop's thread, so the caller could not read them.
                if type(value).__module__ != Local.__module__:
                    variable.set(value)

    async def _run(self, executor: object) -> object:
        """A cancellation passes to the coroutine."""
        AsyncToSync.executors.current = executor
        self._task = asyncio.current_task()
        try:
            return await self._coroutine
        finally:
            self._task = None

    def cancel(self) -> None:
        if (task := self._task) is not None:
            with suppress(RuntimeError):  # its loop has just been closed
                task.get_loop().call_soon_threadsafe(task.cancel)

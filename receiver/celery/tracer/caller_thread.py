"""Let the `sync_to_async` calls of an eager async Celery task, such as Django's queries, run in the caller's thread.

Under ASGI, asgiref has one thread for all blocking code of a request. If that thread calls an async task eagerly and
just waits, the task's queries wait for that same thread, which is a deadlock. So the thread waits inside
`async_to_sync`, where it runs the `sync_to_async` calls that are handed to its *executor*. They then also see the
caller's transaction.

The coroutine itself still runs on the event loop that the module `loops` keeps for all tasks of the process. If
`async_to_sync` ran it, it would get either a new loop for each call, which breaks clients that are shared between
tasks, or the loop of the web server, which a blocking task would stall.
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
    """Like `loops.run_coroutine`, but serve the coroutine's `sync_to_async` calls while waiting.

    If the caller has a running loop, as an async view does, they go to the thread that serves that caller instead.
    """
    call = _CoroutineCall(coroutine)
    if asyncio._get_running_loop() is not None:  # noqa: SLF001
        return call.wait()

    async def wait() -> object:
        return call.wait()  # blocks the new loop that `async_to_sync` has made only for this wait

    try:
        return async_to_sync(wait, force_new_loop=True)()
    finally:
        # If the caller was interrupted, as by Ctrl-C, no thread would run the coroutine's queries any more.
        call.cancel()


class _CoroutineCall:
    """Runs a coroutine in the loop's thread, with the caller's asgiref executor.

    asgiref itself only passes its executor on to threads that it has started.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, object]) -> None:
        self._coroutine = coroutine
        self._task: asyncio.Task[Any] | None = None

    def wait(self) -> object:
        executor, context = getattr(AsyncToSync.executors, "current", None), copy_context()
        try:
            return context.run(loops.run_coroutine, self._run(executor))
        finally:
            for variable, value in context.items():
                # Skip the storage of asgiref's `Local` objects. It is now marked as belonging to the loop's thread, so
                # the caller could no longer read its own values in it.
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

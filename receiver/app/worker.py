"""The worker of `receiver work`. It has its own thread and event loop, so that no task can hold up the results."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from orbit.runtime.process.loop import run
from orbit.runtime.shutdown import Shutdown
from orbit.sdk import OrbitClient
from orbit.sdk.runner.program import serve_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.sdk import WorkerRunner
    from receiver.settings import Settings


@asynccontextmanager
async def running_worker(
    runner: WorkerRunner, settings: Settings, shutdown: Shutdown, drain_s: float
) -> AsyncIterator[None]:
    """Run the worker until `shutdown`. Leaving the context waits for its drain, and raises the error that ended it.

    Whichever side ends first makes the other one drain, so that a supervisor restarts the whole process. If leaving is
    cancelled, the thread drains by itself.
    """
    drain: Future[None] = Future()
    hard: Future[None] = Future()
    ended: Future[None] = Future()
    for future in (drain, hard, ended):
        future.set_running_or_notify_cancel()  # a side that stops waiting must not cancel it for the other one

    async def work() -> None:
        own = Shutdown()
        for future, event in ((drain, own.drain), (hard, own.hard)):
            asyncio.wrap_future(future).add_done_callback(lambda _, event=event: event.set())  # type: ignore[misc]
        async with OrbitClient(settings.url, settings.credentials) as client:
            await serve_until(runner, client, own, drain_s)

    def in_thread() -> None:
        try:
            ended.set_result(run(work()))
        except BaseException as error:  # noqa: BLE001 - raised again below
            ended.set_exception(error)

    async def pass_signals_on() -> None:
        for event, future in ((shutdown.drain, drain), (shutdown.hard, hard)):
            await event.wait()
            future.set_result(None)

    threading.Thread(target=in_thread, name="receiver-worker", daemon=True).start()
    end = asyncio.wrap_future(ended)
    end.add_done_callback(lambda _: shutdown.drain.set())
    passing = asyncio.create_task(pass_signals_on(), name="receiver-worker-signals")
    try:
        yield
    finally:
        shutdown.drain.set()
        try:
            await asyncio.wait([end])
        finally:
            passing.cancel()
        error = end.exception()
    if error is not None:
        raise error

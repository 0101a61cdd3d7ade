"""Run the worker of `receiver work`, which executes tasks, beside the receiver, which stores their results.

The worker has its own thread and event loop, so that no task can hold up the results.
"""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

from orbit.runtime.process.loop import run
from orbit.runtime.progress import WATCHED_TASKS
from orbit.runtime.shutdown import Shutdown
from orbit.sdk import OrbitClient
from orbit.sdk.runner.program import serve_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from orbit.sdk import WorkerRunner
    from receiver.core.settings import Settings

_LOOK_EVERY_S: Final = 0.2


@asynccontextmanager
async def running_worker(
    runner: WorkerRunner,
    settings: Settings,
    shutdown: Shutdown,
    drain_s: float,
    must_wait: Callable[[], bool] = lambda: False,
) -> AsyncIterator[None]:
    """Run the worker until `shutdown`. Leaving the context waits for its drain, and raises the error that ended it.

    If either the worker or the receiver ends, the other one drains too, so that a supervisor restarts the whole
    process. If leaving is cancelled, the thread drains by itself.

    The worker only starts once `must_wait` is false. That is called in its thread.
    """
    drain_requested: Future[None] = Future()
    stop_requested: Future[None] = Future()
    thread_ended: Future[None] = Future()
    for future in (drain_requested, stop_requested, thread_ended):
        future.set_running_or_notify_cancel()  # a side that stops waiting must not cancel it for the other one
    watched_tasks = WATCHED_TASKS.get()

    async def work() -> None:
        WATCHED_TASKS.set(watched_tasks)  # a thread inherits no context
        worker_shutdown = Shutdown()
        for future, event in ((drain_requested, worker_shutdown.drain), (stop_requested, worker_shutdown.hard)):
            asyncio.wrap_future(future).add_done_callback(lambda _, event=event: event.set())  # type: ignore[misc]
        while must_wait() and not worker_shutdown.drain.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(worker_shutdown.drain.wait(), _LOOK_EVERY_S)
        async with OrbitClient(settings.url, settings.credentials) as client:
            await serve_until(runner, client, worker_shutdown, drain_s)

    def in_thread() -> None:
        try:
            thread_ended.set_result(run(work()))
        except BaseException as error:  # noqa: BLE001 - raised again below
            thread_ended.set_exception(error)

    async def forward_signals() -> None:
        for event, future in ((shutdown.drain, drain_requested), (shutdown.hard, stop_requested)):
            await event.wait()
            future.set_result(None)

    threading.Thread(target=in_thread, name="receiver-worker", daemon=True).start()
    worker_ended = asyncio.wrap_future(thread_ended)
    worker_ended.add_done_callback(lambda _: shutdown.drain.set())
    forwarding = asyncio.create_task(forward_signals(), name="receiver-worker-signals")
    try:
        yield
    finally:
        shutdown.drain.set()
        try:
            await asyncio.wait([worker_ended])
        finally:
            forwarding.cancel()
        error = worker_ended.exception()
    if error is not None:
        raise error

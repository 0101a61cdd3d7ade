"""A worker whose handlers start child processes. It writes a JSON line for each task, and one at its end.

    python -m tests.support.sdk.forking_worker

It ends when all tasks have ended. The platform is in the same process.
"""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from typing import Any, Final

from orbit.sdk import WorkerRunner
from orbit.sdk.testing import FakePlatform
from tests.support.sdk.runners import ended

FORK: Final = multiprocessing.get_context("fork")


def pool() -> Any:
    with FORK.Pool(2) as workers:  # its end sends SIGTERM to the workers
        return workers.map(abs, [-1, -2])


def executor() -> Any:
    with ProcessPoolExecutor(2, mp_context=FORK) as workers:
        return list(workers.map(abs, [-1, -2]))


def terminate() -> Any:
    """Terminate a child as early as possible."""
    child = FORK.Process(target=time.sleep, args=(600,))
    child.start()
    child.terminate()
    child.join()
    return child.exitcode


def forked(inside: Callable[[], object], number: int = 0) -> Any:
    """Fork, run a function in the child, and return the child's exit status."""
    child = os.fork()
    if not child:
        return inside()
    if number:
        os.kill(child, number)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    return status == -number if number else status


def interrupted() -> Any:
    """Send SIGINT to a child that runs. Python loses a KeyboardInterrupt that comes during the hooks of a fork."""
    running, report = os.pipe()
    child = os.fork()
    if not child:
        os.write(report, b".")
        while True:  # not `signal.pause`, which would miss a signal that came just before it
            time.sleep(0.01)
            # In the child of a thread, Python 3.14 only notices a signal if it interrupts a call, or at one like this.
            signal.pthread_sigmask(signal.SIG_BLOCK, [])
    os.read(running, 1)
    os.kill(child, signal.SIGINT)
    for end in (running, report):
        os.close(end)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 1  # it has raised KeyboardInterrupt


KINDS: Final[dict[str, Callable[[], object]]] = {
    "pool": pool,
    "executor": executor,
    "terminate": terminate,
    "SIGTERM": lambda: forked(signal.pause, signal.SIGTERM),
    "SIGINT": interrupted,
    "returns": lambda: forked(lambda: "only the parent reports"),
    "exits": lambda: forked(lambda: sys.exit(3)),
    "raises": lambda: forked(lambda: 1 / 0),
}


async def main() -> None:
    runner = WorkerRunner(concurrency=1)

    @runner.handler("thread", version="v1", payload_version="v1")
    def in_thread(payload: str) -> Any:
        return KINDS[payload]()

    @runner.handler("loop", version="v1", payload_version="v1")
    async def in_loop(payload: str) -> Any:
        return KINDS[payload]()

    @runner.handler("waits", version="v1", payload_version="v1")
    async def waits(payload: Any) -> Any:
        """Let the child go back to the event loop, where it would use the parent's connection."""
        child = os.fork()
        if not child:
            await asyncio.sleep(0)
            os._exit(9)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    async with FakePlatform() as platform, platform.client() as client:
        serving = asyncio.create_task(runner.serve(client))
        for handler, kind in [*((one, kind) for one in ("thread", "loop") for kind in KINDS), ("waits", "")]:
            await ended(platform, task_id := platform.submit(handler, kind))
            print(json.dumps([handler, kind, platform.tasks[task_id].result]), flush=True)
        print(json.dumps(["serving", not serving.done()]), flush=True)
        await runner.stop(5)
        await serving


if __name__ == "__main__":
    asyncio.run(main())

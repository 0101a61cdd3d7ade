"""A WorkerRunner as a whole program: signals, logs, the closing line and the exit code."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final, Protocol

from orbit.runtime.output import OutputFailed, write_lines
from orbit.runtime.process.lifetime import is_finishing, keep_exit_code, say_error, show_crashes
from orbit.runtime.process.loop import run
from orbit.runtime.process.streams import background_stderr, occupy_closed
from orbit.runtime.shutdown import Shutdown, shutdown_signals
from orbit.runtime.task_logs import name_tasks_on_consoles
from orbit.runtime.variables import VARIABLES
from orbit.sdk.client import OrbitClient
from orbit.sdk.errors import InvalidConfiguration, OrbitError
from orbit.sdk.greenlets import separate_loops

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit.protocol.limits import Limits
    from orbit.sdk.runner.counts import RunnerCounts

_log: Final = logging.getLogger("orbit.sdk.runner.service")  # the name that applications have configured


class Runner(Protocol):
    """What this module needs of a `WorkerRunner`, whose methods `serve` and `main` call it."""

    @property
    def counts(self) -> RunnerCounts: ...

    @property
    def drained(self) -> bool: ...

    @property
    def closing_line(self) -> str: ...

    async def run(self, client: OrbitClient) -> RunnerCounts: ...

    async def halt(self) -> None: ...

    def _begin_drain(self, drain_s: float) -> None: ...


async def serve(runner: Runner, client: OrbitClient, drain_s: float) -> RunnerCounts:
    """See `WorkerRunner.serve`."""
    with shutdown_signals() as shutdown:
        return await serve_until(runner, client, shutdown, drain_s)


async def serve_until(runner: Runner, client: OrbitClient, shutdown: Shutdown, drain_s: float) -> RunnerCounts:
    """Run a runner, and drain or halt it when `shutdown` says so. Safe to cancel, like `WorkerRunner.run`."""
    running = asyncio.create_task(runner.run(client), name="orbit-runner")
    asked = [
        asyncio.create_task(shutdown.drain.wait(), name="orbit-runner-drain-signal"),
        asyncio.create_task(shutdown.hard.wait(), name="orbit-runner-halt-signal"),
    ]
    try:
        await asyncio.wait([running, asked[0]], return_when=asyncio.FIRST_COMPLETED)
        if shutdown.drain.is_set():
            received = "" if shutdown.first is None else f"received {shutdown.first.name}; "
            running_now = f"running tasks: {runner.counts.running}; a second signal stops at once"
            _log.info("worker: %sdraining for at most %.0f s; %s", received, drain_s, running_now)
            runner._begin_drain(drain_s)  # noqa: SLF001 - hidden from users only
            await asyncio.wait([running, asked[1]], return_when=asyncio.FIRST_COMPLETED)
        if shutdown.hard.is_set():
            _log.warning("worker: received a second signal; stopping without waiting for handlers")
            await runner.halt()
        return await running
    finally:
        for task in (running, *asked):
            task.cancel()
        await asyncio.wait([running, *asked])


class Program:
    """One call of `WorkerRunner.main`. `hard_stop_s` is the time that the process has to end after its drain."""

    def __init__(self, runner: Runner, limits: Limits | None, hard_stop_s: float) -> None:
        self._runner, self._limits = runner, limits
        self._hard_stop_s = hard_stop_s
        self._failed = False
        self._drained: bool | None = None
        """None until the closing line is printed."""

    def main(self, variables: Mapping[str, str] | None, drain_s: float) -> int:
        """Return the exit code."""
        occupy_closed()
        background_stderr()
        show_crashes()
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
        name_tasks_on_consoles()
        code: int | None = None

        def late(_signals: int) -> int | None:
            if code is None:
                return self._close()
            return code if is_finishing() else None

        try:
            separate_loops()
            code = run(self._main(VARIABLES if variables is None else variables, drain_s, late))
        except InvalidConfiguration as error:
            say_error(str(error))
            code = 2
        keep_exit_code(code)
        return code

    async def _main(self, variables: Mapping[str, str], drain_s: float, late: Callable[[int], int | None]) -> int:
        with shutdown_signals(drain_s + self._hard_stop_s, late) as shutdown:
            async with OrbitClient.from_environment(variables, limits=self._limits) as client:
                try:
                    await serve_until(self._runner, client, shutdown, drain_s)
                except InvalidConfiguration:
                    raise
                except OrbitError as error:
                    _log.error("worker: %s: %s", type(error).__name__, error)
                    self._failed = True
            shutdown.end_within(drain_s)
            return self._close()

    def _close(self) -> int:
        """Print the closing line once. Return the exit code of `main`."""
        if self._drained is None:
            self._drained = self._runner.drained
            try:
                write_lines(self._runner.closing_line)
            except OutputFailed as error:
                # Somebody who closes stdout does not want the line.
                if not error.closed:
                    _log.error("worker: %s", error)
                    self._failed = True
        return 1 if self._failed or not self._drained else 0

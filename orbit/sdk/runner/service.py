"""The automatic worker: it runs your handlers for the tasks of a queue.

    runner = WorkerRunner()

    @runner.handler("text.normalize")
    def normalize(payload: dict[str, str]) -> dict[str, str]:
        return {"text": payload["text"].strip().upper()}

    raise SystemExit(runner.main())

`handlers` defines handlers, `pipeline` has the steps of one attempt, and `link` has the connection. This module starts
and stops them.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from collections.abc import Callable, Mapping
from typing import Final, TypeVar

from orbit.protocol.limits import Limits
from orbit.protocol.worker.frames import CAPACITY_MAX, Capability
from orbit.runtime import lease_clock
from orbit.runtime.output import OutputFailed, write_lines
from orbit.runtime.process.lifetime import is_finishing, keep_exit_code
from orbit.runtime.process.loop import run
from orbit.runtime.process.streams import background_stderr, occupy_closed
from orbit.runtime.records import enable_loggers
from orbit.runtime.shutdown import Shutdown, shutdown_signals
from orbit.sdk.client import OrbitClient
from orbit.sdk.errors import InvalidConfiguration, OrbitError
from orbit.sdk.greenlets import separate_loops
from orbit.sdk.runner.attempts import Attempts
from orbit.sdk.runner.counts import RunnerCounts
from orbit.sdk.runner.handlers import AnyHandler, RegisteredHandler, register
from orbit.sdk.runner.health import Health, Vitals
from orbit.sdk.runner.lag import LagWatch
from orbit.sdk.runner.link import Link
from orbit.sdk.session.supervise import Timing
from orbit.sdk.usercode.exceptions import wants_details
from orbit.sdk.usercode.forks import separate_children
from orbit.sdk.worker.connection import WorkerConnection, new_worker_registration

DRAIN_S: Final = 25.0
"""The default time limit of a drain. It is less than the thirty seconds that most supervisors wait."""

REPORT_RESERVE_S: Final = 2.0
"""Time at the end of a drain for reports, at most a fifth of it. Before that, running handlers are told to stop."""

HARD_STOP_S: Final = 3.0
"""The time limit of a stop that does not wait for handlers."""

DRAIN_AFTER_FAILURE_S: Final = 5.0
"""How long running handlers may continue after the platform has permanently refused this worker."""

_log = logging.getLogger(__name__)

H = TypeVar("H", bound=AnyHandler)


class WorkerRunner:
    """Runs the registered handlers, at most `concurrency` at a time, until `stop()`.

    Async handlers run in the event loop and must not block it. Sync handlers run in threads. For each attempt, the
    handler is called at most once, after the platform has confirmed the start. It is told to stop when its time or its
    lease is over. Call all methods except `health` and `healthy` in the event loop that runs `run()`.
    """

    def __init__(self, *, concurrency: int = 4, limits: Limits | None = None, timing: Timing | None = None) -> None:
        """Check the arguments and raise InvalidConfiguration. `run()` opens the connection.

        `limits` are by default those of the client. `timing` is for tests of reconnecting.
        """
        if not 1 <= concurrency <= CAPACITY_MAX:
            raise InvalidConfiguration(f"concurrency: from 1 to {CAPACITY_MAX}")
        self._concurrency = concurrency
        self._limits = limits
        self._timing = timing or Timing()
        self._handlers: dict[Capability, RegisteredHandler] = {}
        self._attempts: Attempts | None = None
        self._vitals = Vitals(limits or Limits())
        self._drain_until: float | None = None  # on the loop's clock
        self._drained = False
        self._failed = False
        self._closing_line: str | None = None
        self._begun = False
        self._ended = asyncio.Event()

    def handler(self, handler: str, *, version: str = "v1", payload_version: str = "v1") -> Callable[[H], H]:
        """Register the decorated function for tasks with this handler name and these versions.

        The function takes `(payload)` or `(payload, context)`. The JSON payload is converted to the annotated type: a
        dataclass, a TypedDict or a msgspec.Struct. Without an annotation, the function gets dicts, lists, strings and
        numbers, and with msgspec.Raw the original JSON text. Raises InvalidConfiguration, which says what to change.
        """

        def decorate(function: H) -> H:
            self._register(register(function, handler, version, payload_version))
            return function

        return decorate

    @property
    def counts(self) -> RunnerCounts:
        """The current counts of all attempts so far. They are always exact."""
        return RunnerCounts() if self._attempts is None else self._attempts.counts

    @property
    def health(self) -> Health:
        """Whether the worker can work now, and if not, why. Safe in any thread."""
        return self._vitals.judge()

    @property
    def healthy(self) -> bool:
        """Whether the worker can work now. If not, `health.reasons` explains why."""
        return self.health.healthy

    @property
    def drained(self) -> bool:
        """Whether the worker has ended, and no attempt has an open outcome."""
        counts = self.counts
        return self._drained and counts.started == counts.confirmed and counts.running == 0

    @property
    def closing_line(self) -> str:
        """The line that `main` prints at the end."""
        counts = self.counts
        return (
            f"worker_drained={str(self.drained).lower()} started={counts.started} confirmed={counts.confirmed}"
            f" running={counts.running}"
        )

    async def until(self, condition: Callable[[RunnerCounts], bool]) -> RunnerCounts:
        """Wait until the counts satisfy `condition`, and return them. `run()` must have been called. Safe to cancel."""
        attempts = self._require()
        await attempts.changes.until(lambda: condition(attempts.counts))
        return attempts.counts

    async def stop(self, drain_s: float = DRAIN_S) -> None:
        """Drain within `drain_s` seconds and wait until `run()` is done.

        The worker takes no more tasks, but carries out those that were assigned before. It waits for running handlers,
        and tells them to stop shortly before the end. It reports every started attempt and waits for the answers. An
        attempt that could not start is used up when its lease ends. A second call can only shorten the drain. A handler
        must not await this.
        """
        self._shorten(drain_s)
        if self._begun:
            await self._ended.wait()

    async def halt(self) -> None:
        """Stop within three seconds. Handlers are told to stop, and those that do not are reported as UNKNOWN."""
        if self._attempts is not None:
            self._attempts.stop()
        await self.stop(HARD_STOP_S)

    async def run(self, client: OrbitClient) -> RunnerCounts:
        """Work until `stop()` or `halt()`, and return the final counts. Can only be called once.

        Raises InvalidConfiguration if there is no handler. Raises HTTPError, WorkerError or WorkerProtocolError if the
        platform permanently refuses; before that, running handlers have five seconds to finish. After all other errors,
        the worker reconnects. Safe to cancel: handlers are told to stop, and nothing more is reported. Only the task of
        a handler that ignores its cancellation can remain.
        """
        if self._begun:
            raise RuntimeError("run() of a WorkerRunner can only be called once")
        if not self._handlers:
            raise InvalidConfiguration("register a handler before you start the runner")
        wants_details()
        separate_loops()
        enable_loggers()
        limits = self._limits or client.limits
        registration = new_worker_registration(
            client.credentials.queue_id,
            self._concurrency,
            self._handlers,
            cancellation_notifications=True,
            concurrency_keys=True,
        )

        async def dial() -> WorkerConnection:
            return await client.dial_worker(registration)

        self._begun = True
        self._vitals = Vitals(limits)
        self._vitals.begun()
        attempts = self._attempts = Attempts(self._handlers.values(), self._concurrency, limits)
        link = Link(
            dial,
            attempts,
            attempts.changes,
            limits=limits,
            timing=self._timing,
            vitals=self._vitals,
            has_new_token=client.has_new_token,
        )
        attempts.use(link)
        separate_children()
        watch = LagWatch()
        watch.start()
        talking = asyncio.create_task(link.run(), name="orbit-runner-link")
        talking.add_done_callback(lambda _: attempts.changes.notify())
        try:
            await attempts.changes.until(
                lambda: self._drain_until is not None or talking.done() or attempts.defect is not None
            )
            await self._drain(attempts, link, talking)
        finally:
            self._drained = link.drained and not talking.done()
            try:
                await attempts.close()
                talking.cancel()
                await asyncio.wait([talking])
            finally:
                watch.stop()
                self._vitals.ended("it has ended")
                self._ended.set()
        failure = attempts.defect or (None if talking.cancelled() else talking.exception())
        if failure is not None:
            raise failure
        return self.counts

    async def serve(self, client: OrbitClient, *, drain_s: float = DRAIN_S) -> RunnerCounts:
        """Call `run`. The first SIGTERM or SIGINT starts a drain, the second one a halt. Only in the main thread."""
        with shutdown_signals() as shutdown:
            return await self._serve(client, shutdown, drain_s)

    def main(self, variables: Mapping[str, str] | None = None, *, drain_s: float = DRAIN_S) -> int:
        """Run as a whole program, with ORBIT_URL and ORBIT_CREDENTIALS_FILE, signal handlers, and logs on stderr.

        At the end, this prints one line on stdout and returns the exit code: 0 after a complete drain, 2 for a wrong
        setting, and 1 otherwise. The process ends at most `drain_s` + 3 seconds after a signal, even if a handler
        blocks the event loop or its threads continue. But your own code after `main` is not interrupted.
        """
        occupy_closed()
        background_stderr()
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
        code: int | None = None

        def late(_signals: int) -> int | None:
            if code is None:
                return self._close()
            return code if is_finishing() else None

        try:
            separate_loops()
            code = run(self._main(os.environ if variables is None else variables, drain_s, late))
        except InvalidConfiguration as error:
            print(error, file=sys.stderr)  # noqa: T201 - a program's own output
            code = 2
        keep_exit_code(code)
        return code

    async def _main(self, variables: Mapping[str, str], drain_s: float, late: Callable[[int], int | None]) -> int:
        with shutdown_signals(drain_s + HARD_STOP_S, late) as shutdown:
            async with OrbitClient.from_environment(variables, limits=self._limits) as client:
                try:
                    await self._serve(client, shutdown, drain_s)
                except InvalidConfiguration:
                    raise
                except OrbitError as error:
                    _log.error("worker: %s: %s", type(error).__name__, error)
                    self._failed = True
            shutdown.end_within(drain_s)
            return self._close()

    async def _serve(self, client: OrbitClient, shutdown: Shutdown, drain_s: float) -> RunnerCounts:
        running = asyncio.create_task(self.run(client), name="orbit-runner")
        asked = [
            asyncio.create_task(shutdown.drain.wait(), name="orbit-runner-drain-signal"),
            asyncio.create_task(shutdown.hard.wait(), name="orbit-runner-halt-signal"),
        ]
        try:
            await asyncio.wait([running, asked[0]], return_when=asyncio.FIRST_COMPLETED)
            if shutdown.drain.is_set():
                if shutdown.first is not None:
                    _log.info("worker: received %s; draining for at most %.0f s", shutdown.first.name, drain_s)
                self._shorten(drain_s)
                await asyncio.wait([running, asked[1]], return_when=asyncio.FIRST_COMPLETED)
            if shutdown.hard.is_set():
                _log.warning("worker: received a second signal; stopping without waiting for handlers")
                await self.halt()
            return await running
        finally:
            for task in (running, *asked):
                task.cancel()
            await asyncio.wait([running, *asked])

    def _register(self, registered: RegisteredHandler) -> None:
        of = registered.capability
        if of in self._handlers:
            raise InvalidConfiguration(
                f"handler {of.handler}: version {of.handler_version} with payload version {of.payload_version} is"
                " already registered"
            )
        if self._begun:
            raise InvalidConfiguration(f"handler {of.handler}: register it before the runner is started")
        self._handlers[of] = registered

    def _close(self) -> int:
        """Print the closing line once. Return the exit code of `main`."""
        if self._closing_line is None:
            self._closing_line = self.closing_line
            try:
                write_lines(self._closing_line)
            except OutputFailed as error:
                # Somebody who closes stdout does not want the line.
                if not error.closed:
                    _log.error("worker: %s", error)
                    self._failed = True
        return 1 if self._failed or "worker_drained=false" in self._closing_line else 0

    def _require(self) -> Attempts:
        if self._attempts is None:
            raise RuntimeError("the runner has not been started")
        return self._attempts

    def _shorten(self, drain_s: float) -> None:
        until = lease_clock.now() + max(0.0, drain_s)
        self._drain_until = until if self._drain_until is None else min(until, self._drain_until)
        if self._attempts is not None:
            self._attempts.drain()

    async def _drain(self, attempts: Attempts, link: Link, talking: asyncio.Task[None]) -> None:
        begun = lease_clock.now()
        if self._drain_until is None:
            self._drain_until = begun + DRAIN_AFTER_FAILURE_S
        attempts.drain()

        def handlers_until() -> float:
            assert self._drain_until is not None
            return self._drain_until - min(REPORT_RESERVE_S, (self._drain_until - begun) / 5)

        # Until the platform has confirmed the drain, there may be more assignments.
        await attempts.changes.until(lambda: talking.done() or (attempts.over and link.drained), handlers_until)
        if talking.done():
            attempts.start_no_more()
            await attempts.changes.until(lambda: attempts.over, handlers_until)
        attempts.stop()
        await attempts.changes.until(
            lambda: talking.done() or (attempts.settled and link.drained), lambda: self._drain_until
        )

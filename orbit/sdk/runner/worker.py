"""One run of a WorkerRunner: it starts the attempts and the connection, and drains them.

`pipeline` has the steps of one attempt, and `link` has the connection.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.protocol.http.tasks import to_json
from orbit.protocol.limits import Limits
from orbit.protocol.worker.frames import Capability
from orbit.protocol.worker.submission import Submit
from orbit.runtime import lease_clock
from orbit.runtime.records import enable_loggers
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.greenlets import separate_loops
from orbit.sdk.runner.attempts import Attempts
from orbit.sdk.runner.counts import RunnerCounts
from orbit.sdk.runner.description import describe
from orbit.sdk.runner.handlers import StopReason
from orbit.sdk.runner.health import HealthTracker
from orbit.sdk.runner.lag import LagWatch
from orbit.sdk.runner.link import Link
from orbit.sdk.runner.processes.child import serve
from orbit.sdk.runner.processes.server import ForkServer
from orbit.sdk.runner.rules import FORCE
from orbit.sdk.session.supervise import Timing
from orbit.sdk.usercode.exceptions import wants_details
from orbit.sdk.usercode.forks import separate_children
from orbit.sdk.worker.connection import WorkerConnection, new_worker_registration

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Future

    from orbit.protocol.http.tasks import SubmitTask
    from orbit.protocol.trace import TraceContext
    from orbit.sdk.client import OrbitClient
    from orbit.sdk.runner.registry import Registry

REPORT_RESERVE_S: Final = 2.0
"""Time at the end of a drain for reports, at most a fifth of it. Before that, running handlers are told to stop."""

EMPTY_DRAIN_S: Final = 25.0
"""The longest drain of a worker that has no attempt."""

DRAIN_AFTER_FAILURE_S: Final = 5.0
"""How long running handlers may continue after Orbit has permanently refused this worker."""


class Worker:
    """Runs the handlers of a registry once. WorkerRunner documents the methods."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self.health_tracker = HealthTracker(registry.limits or Limits())
        self._attempts: Attempts | None = None
        self._drain_until: float | None = None  # on the loop's clock
        self._drained = False
        self._begun = False
        self._ended = asyncio.Event()
        self._server: ForkServer | None = None

    @property
    def counts(self) -> RunnerCounts:
        return RunnerCounts() if self._attempts is None else self._attempts.counts

    @property
    def has_backlog(self) -> bool:
        return self._attempts is not None and self._attempts.has_backlog

    @property
    def free(self) -> int:
        """How many more tasks could start now. Safe in any thread."""
        return 0 if self._attempts is None else self._attempts.free

    def leaves_to_others(self, task: SubmitTask) -> bool:
        """Whether a task could start at once, but only in a worker that wants other handlers of the same registry."""
        return (kind := self._kind_to_start(task)) is not None and not self._registry.wanted(kind)

    def offer(self, key: str, task: SubmitTask, trace: TraceContext | None) -> Future[str | None] | None:
        """Call `Submissions.offer`, unless this worker could not start the task at once anyway. Safe in any thread."""
        is_wanted = (kind := self._kind_to_start(task)) is not None and self._registry.wanted(kind)
        if not is_wanted or self._attempts is None or self._attempts.submissions is None:
            return None
        return self._attempts.submissions.offer(Submit(operation_key=key, task=to_json(task).decode(), trace=trace))

    def _kind_to_start(self, task: SubmitTask) -> Capability | None:
        """Return the task's capability, unless the registry lacks it, or the task cannot start as it is accepted."""
        kind = Capability(
            handler=task.handler, handler_version=task.handler_version, payload_version=task.payload_version
        )
        must_wait = task.delay_ms or task.not_before or task.concurrency_key
        return None if must_wait or kind not in self._registry.handlers else kind

    @property
    def ended(self) -> bool:
        return self._ended.is_set()

    @property
    def drained(self) -> bool:
        counts = self.counts
        return self._drained and counts.started == counts.confirmed and counts.running == 0

    async def until(self, condition: Callable[[RunnerCounts], bool]) -> RunnerCounts:
        if (attempts := self._attempts) is None:
            raise RuntimeError("the runner has not been started")
        await attempts.changes.until(lambda: condition(attempts.counts))
        return attempts.counts

    def drain_within(self, drain_s: float) -> None:
        """Begin the drain, or shorten it."""
        until = lease_clock.now() + max(0.0, drain_s)
        self._drain_until = until if self._drain_until is None else min(until, self._drain_until)
        if self._attempts is not None:
            self._attempts.drain()

    def stop_handlers(self) -> None:
        """Tell the running handlers to stop."""
        if self._attempts is not None:
            self._attempts.stop()

    async def join(self) -> None:
        """Wait until `run` is done, if it has been called. Safe to cancel."""
        if self._begun:
            await self._ended.wait()

    def fork(self) -> None:
        """Start the fork server, if handlers need one. `run` does it too. Raises InvalidConfiguration and OSError.

        Call this before the program starts threads, because a lock that one of them holds stays locked in a fork.
        """
        registry = self._registry
        if (
            self._server is None
            and registry.processes
            and not all(handler.is_async for handler in registry.offered.values())
        ):
            registry.in_use = True
            self._server = ForkServer(
                int(registry.concurrency), partial(serve, registry), keeps_programs=registry.keeps_programs
            )

    async def run(self, client: OrbitClient) -> RunnerCounts:
        registry = self._registry
        if self._begun:
            raise RuntimeError("run() of a WorkerRunner can only be called once")
        if not (handlers := registry.offered):
            raise InvalidConfiguration("register a handler before you start the runner")
        wants_details()
        separate_loops()
        enable_loggers()
        limits = registry.limits or client.limits
        registration = new_worker_registration(
            client.credentials.queue_id,
            registry.concurrency,
            handlers,
            cancellation_notifications=True,
            concurrency_keys=True,
        )

        async def dial() -> WorkerConnection:
            return await client.dial_worker(registration)

        self.fork()
        self._begun = registry.in_use = True
        self.health_tracker = HealthTracker(limits)
        attempts = self._attempts = Attempts(handlers.values(), registry.concurrency, limits, self._server)
        self.health_tracker.begun(attempts.stalled)
        link = Link(
            dial,
            attempts,
            attempts.changes,
            limits=limits,
            timing=registry.timing or Timing(),
            health_tracker=self.health_tracker,
            has_new_token=client.has_new_token,
            groups=registry.groups(registration.capabilities),
            description=describe(registry.name, registry.queue_names(), limits),
        )
        attempts.use(link, client.cancel_task, registry.gate)
        separate_children()
        watch = LagWatch(self.health_tracker)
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
                attempts.end_slots()
                watch.stop()
                self.health_tracker.ended("it has ended")
                self._ended.set()
        failure = attempts.defect or (None if talking.cancelled() else talking.exception())
        if failure is not None:
            raise failure
        return self.counts

    async def _drain(self, attempts: Attempts, link: Link, talking: asyncio.Task[None]) -> None:
        begun = lease_clock.now()
        if self._drain_until is None:
            self._drain_until = begun + DRAIN_AFTER_FAILURE_S
        attempts.drain()

        def drain_until() -> float:
            """A long drain is for long tasks. A worker without any does not wait so long for an Orbit that is away."""
            assert self._drain_until is not None
            return min(self._drain_until, begun + EMPTY_DRAIN_S) if attempts.over else self._drain_until

        def handlers_until() -> float:
            reserve_s = min(REPORT_RESERVE_S, (drain_until() - begun) / 5)
            if self._server is not None:  # the report about a child waits until it is gone
                reserve_s += FORCE[StopReason.SHUTDOWN].kill_s
            return drain_until() - reserve_s

        # Until Orbit has confirmed the drain, there may be more assignments.
        await attempts.changes.until(lambda: talking.done() or (attempts.over and link.drained), handlers_until)
        if talking.done():
            attempts.start_no_more()
            await attempts.changes.until(lambda: attempts.over, handlers_until)
        attempts.stop()
        await attempts.changes.until(lambda: talking.done() or (attempts.settled and link.drained), drain_until)

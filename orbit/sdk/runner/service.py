"""The automatic worker: it runs your task functions for the tasks of a queue.

    runner = WorkerRunner()

    @runner.handler("text.normalize")
    def normalize(payload: dict[str, str]) -> dict[str, str]:
        return {"text": payload["text"].strip().upper()}

    raise SystemExit(runner.main())

This module only collects task functions, so that a process can define them without loading what runs them. `worker` and
`program` are loaded when they are needed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from orbit.sdk.runner.handlers import AnyHandler, register
from orbit.sdk.runner.registry import Registry

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit.protocol.limits import Limits
    from orbit.sdk.client import OrbitClient
    from orbit.sdk.runner.counts import RunnerCounts
    from orbit.sdk.runner.health import Health
    from orbit.sdk.runner.worker import Worker
    from orbit.sdk.session.supervise import Timing

DRAIN_S: Final = 25.0
"""The default time limit of a drain. It is less than the thirty seconds that most supervisors wait."""

HARD_STOP_S: Final = 3.0
"""The time limit of a stop that does not wait for task functions."""

H = TypeVar("H", bound=AnyHandler)


class WorkerRunner:
    """Runs the registered task functions, at most `concurrency` at a time, until `stop()`.

    Async functions run in the event loop and must not block it. Sync ones run in threads, or with `processes` in
    child processes, which are killed if they do not stop. For each attempt, the function is called at most once, after
    Orbit has confirmed the start. It is told to stop when its time or its lease is over. Call all methods except
    `health` and `healthy` in the event loop that runs `run()`.
    """

    def __init__(
        self,
        *,
        concurrency: int = 4,
        limits: Limits | None = None,
        timing: Timing | None = None,
        processes: bool = False,
        max_tasks_per_child: int | None = None,
        max_bytes_per_child: int | None = None,
    ) -> None:
        """Check the arguments and raise InvalidConfiguration. `run()` opens the connection.

        With `processes`, a child is replaced after `max_tasks_per_child` tasks, or after the task in which its memory
        has exceeded `max_bytes_per_child`.

        `limits` are by default those of the client. `timing` is for tests of reconnecting.
        """
        self._registry = Registry(concurrency, limits, timing)
        self._registry.set_processes(processes, max_tasks_per_child, max_bytes_per_child)
        self._workers: list[Worker] = []

    def handler(self, handler: str, *, version: str = "v1", payload_version: str = "v1") -> Callable[[H], H]:
        """Register the decorated function for tasks of the type `handler`, with these versions.

        The function takes `(payload)` or `(payload, context)`. The JSON payload is converted to the annotated type: a
        dataclass, a TypedDict or a msgspec.Struct. Without an annotation, the function gets dicts, lists, strings and
        numbers, and with msgspec.Raw the original JSON text. Raises InvalidConfiguration, which says what to change.
        """

        def decorate(function: H) -> H:
            self._registry.add(register(function, handler, version, payload_version))
            return function

        return decorate

    @property
    def counts(self) -> RunnerCounts:
        """The current counts of all attempts so far. They are always exact."""
        return worker_of(self).counts

    @property
    def health(self) -> Health:
        """Whether the worker can work now, and if not, why. Safe in any thread."""
        return worker_of(self).health_tracker.judge()

    @property
    def healthy(self) -> bool:
        """Whether the worker can work now. If not, `health.reasons` explains why."""
        return self.health.healthy

    @property
    def drained(self) -> bool:
        """Whether the worker has ended, and no attempt has an open outcome."""
        return worker_of(self).drained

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
        return await worker_of(self).until(condition)

    async def stop(self, drain_s: float = DRAIN_S) -> None:
        """Drain within `drain_s` seconds and wait until `run()` is done.

        The worker takes no more tasks, but carries out those that were assigned before. It waits for running
        functions, and tells them to stop shortly before the end. It reports every started attempt and waits for the
        answers. An attempt that could not start is used up when its lease ends. A second call can only shorten the
        drain. A task function must not await this.
        """
        worker = worker_of(self)
        worker.drain_within(drain_s)
        await worker.join()

    async def halt(self) -> None:
        """Stop within three seconds. Task functions are told to stop, and those that do not are reported as UNKNOWN."""
        worker_of(self).stop_handlers()
        await self.stop(HARD_STOP_S)

    async def run(self, client: OrbitClient) -> RunnerCounts:
        """Work until `stop()` or `halt()`, and return the final counts. Can only be called once.

        Raises InvalidConfiguration if there is no task function. Raises HTTPError, WorkerError or WorkerProtocolError
        if Orbit permanently refuses; before that, running functions have five seconds to finish. Raises
        NodeTooOld if the first node that answers has an earlier release than this program. After all other errors, the
        worker reconnects. Safe to cancel: the functions are told to stop, and nothing more is reported. Only the
        asyncio task of one that ignores its cancellation can remain.
        """
        return await worker_of(self).run(client)

    async def serve(self, client: OrbitClient, *, drain_s: float = DRAIN_S) -> RunnerCounts:
        """Call `run`. The first SIGTERM or SIGINT starts a drain, the second one a halt. Only in the main thread."""
        from orbit.sdk.runner.program import serve

        return await serve(self, client, drain_s)

    def main(self, variables: Mapping[str, str] | None = None, *, drain_s: float = DRAIN_S) -> int:
        """Run as a whole program, with ORBIT_URL and ORBIT_CREDENTIALS_FILE, signal handlers, and logs on stderr.

        At the end, this prints one line on stdout and returns the exit code: 0 after a complete drain, 2 for a wrong
        setting, and 1 otherwise. The process ends at most `drain_s` + 3 seconds after a signal, even if a task function
        blocks the event loop or its threads continue. But your own code after `main` is not interrupted.
        """
        from orbit.sdk.runner.program import Program

        return Program(self, self._registry.limits, HARD_STOP_S).main(variables, drain_s)

    def _begin_drain(self, drain_s: float) -> None:
        """Like `stop`, but return at once."""
        worker_of(self).drain_within(drain_s)


def worker_of(runner: WorkerRunner) -> Worker:
    """Return a runner's worker, which is built at the first call. If two threads build one, both get the first."""
    workers = runner._workers  # noqa: SLF001 - hidden from users only
    if not workers:
        from orbit.sdk.runner.worker import Worker  # a process that only defines tasks loads no HTTP client

        workers.append(Worker(runner._registry))  # noqa: SLF001
    return workers[0]


def registry_of(runner: WorkerRunner) -> Registry:
    """Return a runner's task functions and settings, for the commands whose options change them."""
    return runner._registry  # noqa: SLF001 - hidden from users only


def renew_worker(runner: WorkerRunner) -> None:
    """Let a runner that has ended run again."""
    if worker_of(runner).ended:
        runner._workers.clear()  # noqa: SLF001 - hidden from users only

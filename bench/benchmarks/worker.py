"""Tasks from the first submission to the last confirmed end: Orbit compared with procrastinate on PostgreSQL.

On both sides, producer and worker are separate processes, and the database flushes every commit. A producer has as many
calls at a time as the worker has places. The idle cases submit one task at a time and measure the time
from the call to its handler.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from bench.harness.rounds import Run, Side
from bench.harness.tasks import latency, throughput
from bench.orbit import running_orbit
from bench.peers.procrastinate import running_procrastinate

if TYPE_CHECKING:
    from bench.harness.system import System


def measure(run: Run) -> None:
    """Compare with two concurrencies and when idle."""
    with running_orbit(run) as orbit, running_procrastinate(run) as other:
        _compare(run, orbit, other, 8, idle=True)
        _compare(run, orbit, other, 32)


def _compare(run: Run, orbit: System, other: System, concurrency: int, *, idle: bool = False) -> None:
    tasks, places = run.scaled(2_000, least=40), str(concurrency)
    with (
        orbit.agent("producer") as producer,
        orbit.agent("worker", places) as worker,
        other.agent("procrastinate_producer", places) as other_producer,
        other.agent("procrastinate_worker", places) as other_worker,
    ):
        ours, theirs = (orbit, producer, worker), (other, other_producer, other_worker)
        for side in (ours, theirs):
            throughput(*side, 2 * concurrency, concurrency)  # opens connections
        run.compare(
            f"concurrency {concurrency}",
            Side("Orbit", lambda: throughput(*ours, tasks, concurrency)),
            Side("procrastinate", lambda: throughput(*theirs, tasks, concurrency)),
        )
        if idle:
            run.compare(
                "idle, submit to handler",
                Side("Orbit", lambda: latency(*ours, tasks // 10)),
                Side("procrastinate", lambda: latency(*theirs, tasks // 10)),
            )

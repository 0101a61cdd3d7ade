"""Empty tasks from the first submission to the last confirmed end: plain functions in threads, and async functions."""

from __future__ import annotations

from typing import Final

from bench.harness.rounds import Run, Sample, Side
from bench.harness.tasks import throughput
from bench.orbit import running_orbit

SLOTS: Final = 8


def measure(run: Run) -> None:
    """Compare under load."""
    tasks = run.scaled(1_500, least=40)
    with running_orbit(run) as orbit, orbit.agent("producer") as producer:

        def sample(*agent: str) -> Sample:
            # Both workers take the same tasks, so only one may run at a time.
            with orbit.agent(*agent) as worker:
                throughput(orbit, producer, worker, 4 * SLOTS, SLOTS)  # opens connections
                return throughput(orbit, producer, worker, tasks, SLOTS)

        run.compare(
            f"empty tasks, {SLOTS} slots",
            Side("threads", lambda: sample("sync_worker", str(SLOTS), "threads")),
            Side("async", lambda: sample("worker", str(SLOTS))),
        )

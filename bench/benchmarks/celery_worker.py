"""Tasks from the first submission to the last confirmed end: Orbit compared with Celery on Redis.

Redis syncs its log after every write, tasks are acknowledged late, and results are kept. Celery's calls block, so its
producer sends one task after the other. In Celery, a lost connection can still lose a task or send it twice.
"""

from __future__ import annotations

from importlib.metadata import version
from typing import Final

from bench.harness.rounds import Run, Side
from bench.harness.tasks import latency, throughput
from bench.orbit import running_orbit
from bench.peers.redis import running_redis

CONCURRENCY: Final = 8


def measure(run: Run) -> None:
    """Compare under load and when idle."""
    tasks, places = run.scaled(2_000, least=40), str(CONCURRENCY)
    with running_orbit(run) as orbit, running_redis(run, orbit.folder) as other:
        run.uses("Celery", f"{version('celery')}, task_acks_late=True, prefork")
        with (
            orbit.agent("producer") as producer,
            orbit.agent("worker", places) as worker,
            other.agent("celery_producer") as other_producer,
            other.agent("celery_worker", places) as other_worker,
        ):
            ours, theirs = (orbit, producer, worker), (other, other_producer, other_worker)
            for side in (ours, theirs):
                throughput(*side, 2 * CONCURRENCY, CONCURRENCY)  # opens connections
            run.compare(
                f"concurrency {CONCURRENCY}",
                Side("Orbit", lambda: throughput(*ours, tasks, CONCURRENCY)),
                Side("Celery", lambda: throughput(*theirs, tasks, CONCURRENCY)),
            )
            run.compare(
                "idle, submit to handler",
                Side("Orbit", lambda: latency(*ours, tasks // 10)),
                Side("Celery", lambda: latency(*theirs, tasks // 10)),
            )

"""One Celery application, from the first `.delay()` to the last stored result: with `receiver work`, and on Redis.

Both sides run `bench.peers.celery_mix`: 8 child processes, late acknowledgements, and the tasks of `bench.harness.mix`.
The application sends one task after the other, and each is on the disk before the next: in the outbox, or in Redis.
Each side stores each return value where the application can read it. `celery worker` has Redis as its result backend,
and prefetches as it does by default. `receiver work` has no result backend, and writes to the application's database.

Memory is the proportional set size (PSS) of whole process trees after each round, because forks share pages. "worker"
is the process that runs the tasks, with its children; "all" adds the node and MySQL, or Redis.
"""

from __future__ import annotations

import sys
from contextlib import contextmanager
from importlib.metadata import version
from typing import TYPE_CHECKING, Final

from bench.harness.agent import ROOT
from bench.harness.meters import pss_mib
from bench.harness.mix import KINDS
from bench.harness.rounds import Run, Sample, Side
from bench.orbit import running_orbit
from bench.peers.redis import running_redis
from bench.receiver import running_receiver
from orbit.sandbox.processes.child import end, spawn

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.agent import Agent
    from bench.harness.system import System

APP: Final = "bench.peers.celery_mix:app"


def measure(run: Run) -> None:
    """Compare rate and memory."""
    tasks = run.scaled(6) * len(KINDS)
    run.uses("Celery", f"{version('celery')}, task_acks_late=True, prefork")
    with (
        running_orbit(run) as orbit,
        orbit.agent("mix_producer") as producer,
        running_receiver(orbit, producer, 1, "work", RECEIVER_HANDLER=APP),
        running_redis(run, orbit.folder) as other,
        other.agent("celery_mix_producer") as other_producer,
        _running_celery(other),
    ):
        ours, theirs = (orbit, producer, "receiver"), (other, other_producer, "celery")
        for side in (ours, theirs):
            _work(*side, len(KINDS))  # waits for the start, and opens connections
        run.compare(
            f"{len(KINDS)} kinds, 8 slots",
            Side("Orbit", lambda: _work(*ours, tasks)),
            Side("Celery", lambda: _work(*theirs, tasks)),
        )


@contextmanager
def _running_celery(system: System) -> Iterator[None]:
    words = [sys.executable, "-m", "celery", f"--app={APP}", "worker"]
    with (system.folder / "celery.log").open("wb") as log:
        worker = spawn(words, environ=system.environ, folder=ROOT, stdout=log, stderr=log)
    try:
        with system.counting("celery", worker.pid):
            yield
    finally:
        end(worker)


def _work(system: System, producer: Agent, worker: str, tasks: int) -> Sample:
    cpu = system.cpu()
    took = producer.call("work", tasks=tasks)
    cpu_ms = system.cpu_ms(cpu, tasks)
    memory = pss_mib({name: pid for name, pid in system.processes.items() if name != producer.name})
    rate = tasks / (took["ended"] - took["begun"])
    values = {"tasks/s": rate, "worker MiB": memory[worker], "all MiB": sum(memory.values())}
    return Sample(values, cpu_ms, {f"{name} MiB": used for name, used in memory.items()})

"""What child processes cost and gain: empty tasks, tasks that compute, and a quick one beside those.

All times run from the submission to the confirmed end. Tasks that compute have a slot for each core, as the process
pool has. All workers take the same tasks, so each measurement starts its own.
"""

from __future__ import annotations

import os
import time
from contextlib import contextmanager
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Final

from msgspec import Raw, json

from bench.harness.agent import AgentFailed
from bench.harness.mix import COMPUTE_S
from bench.harness.rounds import Run, Sample, Side
from bench.harness.tasks import PAUSE_S, throughput
from bench.orbit import running_orbit
from orbit.protocol.http.tasks import SubmitTask
from orbit.protocol.json.values import new_id

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.agent import Agent
    from bench.orbit import Orbit
    from orbit.sdk import OrbitClient

SLOTS: Final = 8
BUSY: Final = 2
"""How many tasks compute beside the quick one."""


def measure(run: Run) -> None:
    """Compare with threads, with a process pool, and with a quick task that is alone."""
    cores = len(os.sched_getaffinity(0))
    empty, computing, busy_s = run.scaled(1_000, least=40), run.scaled(10) * cores, max(0.5, 1.5 * run.scale)
    with running_orbit(run) as orbit, orbit.agent("producer") as producer:
        run.compare(
            f"empty tasks, {SLOTS} slots",
            *(Side(where, partial(_empty, orbit, producer, where, empty)) for where in ("processes", "threads")),
        )
        with _worker(orbit, producer, "processes", cores) as worker, orbit.agent("pool", str(cores)) as pool:
            run.compare(
                f"tasks that compute, {cores} slots",
                Side("processes", partial(_computing, orbit, worker, computing)),
                Side("process pool", partial(_pool, pool, computing)),
            )
        for where in ("processes", "threads"):
            with _worker(orbit, producer, where, SLOTS) as worker:
                run.compare(
                    f"a quick task, {where}",
                    Side(f"beside {BUSY} that compute", partial(_beside, orbit, producer, worker, busy_s)),
                    Side("alone", partial(_alone, producer, worker, run.scaled(15, least=3))),
                )


@contextmanager
def _worker(orbit: Orbit, producer: Agent, where: str, slots: int) -> Iterator[Agent]:
    with orbit.agent("sync_worker", str(slots), where) as worker:
        throughput(orbit, producer, worker, 4 * SLOTS, SLOTS)  # opens connections
        yield worker


def _empty(orbit: Orbit, producer: Agent, where: str, tasks: int) -> Sample:
    with _worker(orbit, producer, where, SLOTS) as worker:
        return throughput(orbit, producer, worker, tasks, SLOTS)


def _computing(orbit: Orbit, worker: Agent, tasks: int) -> Sample:
    cpu = orbit.cpu()
    begun = _submit_computing(orbit, tasks, COMPUTE_S)
    return Sample({"tasks/s": tasks / (worker.call("work", tasks=tasks)["ended"] - begun)}, orbit.cpu_ms(cpu, tasks))


def _pool(pool: Agent, tasks: int) -> Sample:
    took = pool.call("work", tasks=tasks)
    return Sample({"tasks/s": tasks / (took["ended"] - took["begun"])})


def _alone(producer: Agent, worker: Agent, tasks: int) -> Sample:
    return Sample({"p50 ms": median(_quick(producer, worker)[0] for _ in range(tasks))})


def _beside(orbit: Orbit, producer: Agent, worker: Agent, cpu_s: float) -> Sample:
    """Time one quick task after the other, for as long as all the others compute."""
    _submit_computing(orbit, BUSY, cpu_s)
    worker.call("running", tasks=BUSY)
    times_ms = []
    while (quick := _quick(producer, worker))[1] == BUSY:
        times_ms.append(quick[0])
    worker.call("work", tasks=BUSY)
    if not times_ms:
        raise AgentFailed("no quick task has ended while the others computed")
    return Sample({"p50 ms": median(times_ms)}, facts={"quick tasks": len(times_ms), "slowest ms": max(times_ms)})


def _quick(producer: Agent, worker: Agent) -> tuple[float, int]:
    """Run one empty task after a pause. Return its milliseconds, and how many others ran at its end."""
    time.sleep(PAUSE_S)
    worker.ask("work", tasks=1)
    begun = producer.call("submit", tasks=1, concurrency=1)["begun"]
    worked = worker.answer()
    return (worked["ended"] - begun) * 1000, worked["running"]


def _submit_computing(orbit: Orbit, tasks: int, cpu_s: float) -> float:
    """Submit tasks that compute, with one call. Return when it began."""

    async def submit(client: OrbitClient) -> float:
        task = SubmitTask(
            queue_id=client.credentials.queue_id,
            handler="compute",
            handler_version="v1",
            payload_version="v1",
            payload=Raw(json.encode({"cpu_s": cpu_s})),
        )
        begun = time.monotonic()
        for result in await client.submit_many([(new_id(), task) for _ in range(tasks)]):
            if isinstance(result, Exception):
                raise result
        return begun

    return orbit.call(submit)

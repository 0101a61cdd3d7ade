"""The cost of an idle system: a node with a connected worker and receiver, measured for half a minute in each round.

Further cases have an embedded Orbit with one, two and four `receiver work`, and give the figures of one of them.
Their rounds last a minute, as their rarest checks do. The references are the project's own limits.
"""

from __future__ import annotations

import time
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Final

from bench.benchmarks.application import APP
from bench.embedded import Embedded, running_embedded
from bench.harness.rounds import Run, Sample, Side, limits
from bench.orbit import running_orbit
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from bench.orbit import Orbit

SEPARATE: Final = "node, worker and receiver at rest"
EMBEDDED: Final = {1: 8, 2: 11, 4: 11}
"""The limit for the statements of each worker in a second, by the number of workers. Three are for Celery's control."""
SETTLE_S: Final = 5.0
"""After a task, the pauses between polls need some seconds to reach their full length."""


def measure(run: Run) -> None:
    """Measure a separate Orbit, and then an embedded one."""
    if run.wants(SEPARATE):
        _separate(run)
    if wanted := [workers for workers in EMBEDDED if run.wants(_case(workers))]:
        _embedded(run, wanted)


def _case(workers: int) -> str:
    return f"embedded, {workers} at rest"


def _separate(run: Run) -> None:
    """Measure both sides at the same time."""
    with (
        running_orbit(run) as orbit,
        orbit.agent("producer") as producer,
        orbit.agent("worker", "8") as worker,
        running_receiver(orbit, producer) as receiver,
    ):
        # One task and one event, so that all processes are connected.
        worker.ask("work", tasks=1)
        producer.call("submit", tasks=1, concurrency=1)
        worker.answer()
        receiver.gather(2)
        receiver.resume()
        receiver.until_acknowledged()
        run.compare(
            SEPARATE,
            Side("Orbit", lambda: _watch(orbit, run.scaled(30))),
            limits(**{"platform statements/s": 2, "receiver statements/s": 2}),
        )


def _embedded(run: Run, wanted: list[int]) -> None:
    with running_embedded(run) as system, system.agent("mix_producer") as producer, ExitStack() as running:
        for workers in range(1, max(wanted) + 1):
            running.enter_context(system.worker(APP))
            if workers not in wanted:
                continue
            # A worker that has never had a task asks less often.
            producer.call("work", tasks=10 * workers)
            time.sleep(SETTLE_S)
            run.compare(
                _case(workers),
                Side("each worker", partial(_watch_embedded, system, workers, run.scaled(60, least=3))),
                limits(**{"statements/s": EMBEDDED[workers]}),
            )


def _watch_embedded(system: Embedded, workers: int, seconds: int) -> Sample:
    before, cpu = system.statements(), system.cpu()
    time.sleep(seconds)
    return Sample(
        {"statements/s": (system.statements() - before).total() / seconds / workers},
        facts={f"{name} CPU ms/s": value for name, value in system.cpu_ms(cpu, seconds).items()},
    )


def _watch(orbit: Orbit, seconds: int) -> Sample:
    sides = {"platform": orbit.sandbox.platform_dsn, "receiver": orbit.sandbox.receiver_dsn}
    before = {side: orbit.statements(account) for side, account in sides.items()}
    cpu = orbit.cpu()
    time.sleep(seconds)
    used = {side: (orbit.statements(account) - before[side]).total() for side, account in sides.items()}
    return Sample(
        {f"{side} statements/s": count / seconds for side, count in used.items()},
        facts={f"{name} CPU ms/s": value for name, value in orbit.cpu_ms(cpu, seconds).items()},
    )

"""How long a Celery application waits for a result, on an idle worker and under load.

Groups of commits save work by waiting, and this benchmark shows their price. It is meant for BENCH_AGAINST, so it has a
separate Orbit, and only uses what release 0.5.0 has. Otherwise, its references are rough limits.

Each time ends when the receiver writes the task's view, just before its COMMIT. It begins at `.delay()`, except with a
backlog: there it begins at the task's end, because the wait for a free slot would hide everything else.
"""

from __future__ import annotations

import json
import random
import time
from datetime import UTC, datetime
from functools import partial
from statistics import median, quantiles
from typing import TYPE_CHECKING, Final

from bench.harness.peer import wait_until
from bench.harness.rounds import Run, Sample, Side, limits
from bench.orbit import Orbit, running_orbit
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from bench.harness.agent import Agent

STEPS: Final = 20
TASKS_A_SECOND: Final = 20
"""Two cores keep up with this, so no backlog grows."""


def measure(run: Run) -> None:
    """Measure all cases on one worker."""
    repeats, tasks = run.scaled(3), run.scaled(300, least=20)
    with (
        running_orbit(run) as orbit,
        orbit.agent("timed") as producer,
        running_receiver(orbit, producer, 1, "work", RECEIVER_HANDLER="bench.agents.timed:app"),
    ):
        # This waits for the start, and opens connections.
        _loaded(orbit, producer, tasks, every_s=0, since="sent")
        _idle(orbit, producer, 1, steps=STEPS, silence_s=0)
        idle, loaded = partial(_idle, orbit, producer, repeats), partial(_loaded, orbit, producer, tasks)
        for case, how, limit_ms in (
            ("one task after a silence", partial(idle, steps=1, silence_s=3), 100),
            (f"a chain of {STEPS} steps", partial(idle, steps=STEPS, silence_s=1), 100 * STEPS),
            ("steady load, call to result", partial(loaded, every_s=1 / TASKS_A_SECOND, since="sent"), 500),
            ("backlog, end to result", partial(loaded, every_s=0, since="ended"), 500),
        ):
            run.compare(case, Side("Orbit", how), limits(**{"p50 ms": limit_ms}))


def _idle(orbit: Orbit, producer: Agent, repeats: int, *, steps: int, silence_s: float) -> Sample:
    delays_ms = []
    for _ in range(repeats):
        time.sleep(silence_s * random.uniform(1, 1.25))  # so that it keeps no step with a poll
        begun = datetime.now(UTC)
        producer.call("chain", tasks=steps)
        delays_ms.append(max(_delays_ms(orbit, begun, steps, "sent")))
    return Sample({"p50 ms": median(delays_ms)})


def _loaded(orbit: Orbit, producer: Agent, tasks: int, *, every_s: float, since: str) -> Sample:
    begun = datetime.now(UTC)
    producer.call("mix", tasks=tasks, every_s=every_s)
    percentiles = quantiles(_delays_ms(orbit, begun, tasks, since), n=100, method="inclusive")
    return Sample({"p50 ms": percentiles[49], "p95 ms": percentiles[94]})


def _delays_ms(orbit: Orbit, begun: datetime, tasks: int, since: str) -> list[float]:
    """Wait for so many results after `begun`. Return how long each has taken since it was "sent" or "ended"."""
    query = (
        f"SELECT updated_at, result FROM {orbit.sandbox.receiver_dsn.database}.receiver_task_views"
        " WHERE state = 'SUCCEEDED' AND updated_at >= %s"
    )
    poll_s = 0.25
    time.sleep(poll_s)  # a query at once would compete with a single task
    wait_until(lambda: len(orbit.sql(query, begun)) >= tasks, f"{tasks} results stored", 120, poll_s=poll_s)
    return [
        (stored.replace(tzinfo=UTC).timestamp() - json.loads(result)[since]) * 1000
        for stored, result in orbit.sql(query, begun)
    ]

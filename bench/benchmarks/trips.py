"""The round trips to MySQL that follow each other until a task starts, and in one step of a chain.

A proxy delays each request of the sender and of one `receiver work`, which has an embedded Orbit and our result
backend. The count is the slope of the median latency between two delays, so the time for computing drops out.

A start lasts from just before `.delay()` to the first line of the body, at an idle worker. It includes the sender's
INSERT. A step lasts from the first line of one body to that of the next. Either can also have to wait for the rest of
a poll that is under way, so the counts need not be whole numbers.
"""

from __future__ import annotations

import time
from functools import partial
from itertools import pairwise
from statistics import median
from typing import TYPE_CHECKING, Final

from bench.benchmarks.steady import APP
from bench.embedded import running_embedded
from bench.harness.arrivals import waited_ms
from bench.harness.peer import wait_until
from bench.harness.project import OUR_BACKEND
from bench.harness.rounds import Run, Sample, Side, limits

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from bench.harness.agent import Agent

DELAYS_MS: Final = (20, 80)
TASKS: Final = 7
WARM_UP: Final = 16
PAUSE_S: Final = 2.5
"""The silence before each start, in which the task before is stored and acknowledged."""


def measure(run: Run) -> None:
    """Compare both counts with the project's limits."""
    with running_embedded(run) as system, system.agent("proxy", *map(str, system.dsn.hosts[0])) as proxy:
        distant = system.dsn.with_host(**proxy.call("address")).render()
        system.environ |= {"ORBIT_RECEIVER_DSN": distant, "CELERY_RESULT_BACKEND": OUR_BACKEND, "BENCH_KINDS": "1"}
        with system.agent("chain_producer") as producer, system.worker(APP):
            starts_ms, tasks = partial(_starts_ms, producer, system.folder / "starts"), run.scaled(TASKS)
            starts_ms(WARM_UP)

            def start_ms() -> float:
                latencies = []
                for _ in range(tasks):
                    time.sleep(PAUSE_S)
                    latencies += starts_ms(1)
                return median(latencies)

            def step_ms() -> float:
                return median(later - earlier for earlier, later in pairwise(starts_ms(2 * tasks)))

            run.compare("a start", Side("Orbit", partial(_slope, proxy, start_ms)), limits(trips=6))
            run.compare("a step of a chain", Side("Orbit", partial(_slope, proxy, step_ms)), limits(trips=13))


def _starts_ms(producer: Agent, path: Path, steps: int) -> list[float]:
    """Send a chain, and return the time until the start of each step."""
    path.write_bytes(b"")
    sent = producer.call("send", path=str(path), steps=steps)["sent"]
    wait_until(lambda: path.read_bytes().count(b"\n") >= steps, f"{steps} starts", 120, poll_s=0.1)
    return waited_ms(path, [sent] * steps)


def _slope(proxy: Agent, latency_ms: Callable[[], float]) -> Sample:
    latencies = {}
    for delay_ms in DELAYS_MS:
        proxy.call("delay", seconds=delay_ms / 1000)
        latencies[delay_ms] = latency_ms()
    near, far = DELAYS_MS
    facts = {f"p50 ms at {delay_ms} ms": ms for delay_ms, ms in latencies.items()}
    return Sample({"trips": (latencies[far] - latencies[near]) / (far - near)}, facts=facts)

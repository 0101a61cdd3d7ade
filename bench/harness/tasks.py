"""Measure tasks between a producer and a worker, of any system."""

from __future__ import annotations

from statistics import quantiles
from typing import TYPE_CHECKING, Final

from bench.harness.rounds import Sample

if TYPE_CHECKING:
    from bench.harness.agent import Agent
    from bench.harness.system import System

PAUSE_S: Final = 0.05
"""The pause between tasks. It is longer than one task takes, so the system is idle again before the next one."""


def throughput(system: System, producer: Agent, worker: Agent, tasks: int, concurrency: int) -> Sample:
    """Submit this number of tasks, `concurrency` at a time, and wait until all are finished."""
    cpu = system.cpu()
    worker.ask("work", tasks=tasks)
    submitted = producer.call("submit", tasks=tasks, concurrency=concurrency)
    worked = worker.answer()
    return Sample(
        {"tasks/s": tasks / (worked["ended"] - submitted["begun"])},
        cpu_ms=system.cpu_ms(cpu, tasks),
        facts={"submitted/s": tasks / (submitted["ended"] - submitted["begun"])},
    )


def latency(system: System, producer: Agent, worker: Agent, tasks: int) -> Sample:
    """Submit one task at a time to an idle system. Measure the time from the call to its handler."""
    cpu = system.cpu()
    worker.ask("work", tasks=tasks)
    producer.call("trickle", tasks=tasks, pause_s=PAUSE_S)
    percentiles = quantiles(worker.answer()["latencies_ms"], n=100, method="inclusive")
    return Sample({"p50 ms": percentiles[49], "p99 ms": percentiles[98]}, cpu_ms=system.cpu_ms(cpu, tasks))

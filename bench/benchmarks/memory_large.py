"""The peak memory of node and receiver with a backlog of 256 KiB results, compared with one of small results."""

from __future__ import annotations

from bench.benchmarks.memory import receive
from bench.harness.rounds import Run, Side
from bench.orbit import running_orbit
from bench.receiver import running_receiver


def measure(run: Run) -> None:
    """Use more results than a window holds, after small ones have made the sets large."""
    count = run.scaled(1_100, least=5)
    with (
        running_orbit(run) as orbit,
        orbit.agent("producer") as producer,
        running_receiver(orbit, producer) as receiver,
    ):
        small = receive(orbit, receiver, count, meter="VmHWM")
        large = Side("256 KiB", lambda: receive(orbit, receiver, count, result_bytes=256 * 1024, meter="VmHWM"))
        run.compare("peak", large, Side("small", lambda: small))

"""Resident memory of node and receiver during 1,000,000 events, compared with their memory after the first ones."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

from bench.harness.rounds import Run, Sample, Side
from bench.orbit import running_orbit
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from bench.orbit import Orbit
    from bench.receiver import Receiver


def measure(run: Run) -> None:
    """Measure after each part of the events."""
    share = run.scaled(1_000_000 // run.rounds, least=50)
    with (
        running_orbit(run) as orbit,
        orbit.agent("producer") as producer,
        running_receiver(orbit, producer) as receiver,
    ):
        first = receive(orbit, receiver, max(50, share // 10))
        run.compare(
            f"after each {share} events",
            Side("then", lambda: receive(orbit, receiver, share)),
            Side("after the first ones", lambda: first),
        )


def receive(orbit: Orbit, receiver: Receiver, count: int, *, result_bytes: int = 0, meter: str = "VmRSS") -> Sample:
    """Work off a backlog, and read this line of each process's status."""
    receiver.gather(count, result_bytes)
    receiver.resume()
    receiver.until_committed(count)
    receiver.until_acknowledged()
    receiver.committed.clear()
    return Sample({f"{name} MiB": resident_mib(orbit.processes[name], meter) for name in ("node", "receiver")})


def resident_mib(pid: int | None, meter: str = "VmRSS") -> float:
    """Read a line of a process's status, in MiB."""
    found = re.search(rf"^{meter}:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    return int(found.group(1)) / 1024 if found else 0.0

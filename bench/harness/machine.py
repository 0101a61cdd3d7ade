"""The machine, the version and the commit of a measurement."""

from __future__ import annotations

import hashlib
import os
import platform
import re
import subprocess
import tempfile
import time
import tomllib
from datetime import UTC, datetime
from pathlib import Path
from statistics import median

from bench.harness.agent import ROOT
from bench.harness.idle import cpu_ticks, idle_share


def describe(folder: Path | None = None) -> dict[str, str | int | float]:
    """Describe the machine. `folder` has the databases, and the time of one write of 4 KiB to its disk is measured."""
    model = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory = re.search(r"^MemTotal:\s*(\d+)", Path("/proc/meminfo").read_text(), re.MULTILINE)
    return {
        "cpu": model.group(1) if model else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_gib": round(int(memory.group(1)) / 2**20) if memory else 0,
        "kernel": platform.release(),
        "python": platform.python_version(),
        "fdatasync_ms": round(_fdatasync_ms(folder), 3),
        "busy_before": round(_busy(), 2),
        "version": tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"],
        "commit": _commit(),
        "code": _code(),
        "at": datetime.now(UTC).isoformat(timespec="seconds"),
    }


def _busy() -> float:
    """Measure for one second which share of the CPU time other programs use, before the benchmark starts."""
    before = cpu_ticks()
    time.sleep(1)
    return 1 - idle_share(before)


def _fdatasync_ms(folder: Path | None) -> float:
    times = []
    with tempfile.TemporaryFile(dir=folder) as file:
        for _ in range(50):
            file.write(bytes(4096))
            file.flush()
            begun = time.perf_counter()
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - begun)
    return median(times) * 1000


def _code() -> str:
    """A digest of the product and its benchmarks. Unlike the commit, it stays if only results or pages change."""
    digest = hashlib.sha256()
    for package in ("orbit", "receiver", "toxiproxy", "bench"):
        for path in sorted((ROOT / package).rglob("*")):
            if path.suffix in {".py", ".sql", ".html"}:
                digest.update(path.read_bytes())
    return digest.hexdigest()[:16]


def _commit() -> str:
    """The commit of the checkout, with a plus if there are uncommitted changes. Empty outside a checkout."""
    answer = subprocess.run(
        ["git", "describe", "--always", "--abbrev=10", "--exclude=*", "--dirty=+"],
        cwd=ROOT, capture_output=True, text=True, check=False,
    )  # fmt: skip
    return answer.stdout.strip()

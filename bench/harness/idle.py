"""How much of the machine's CPU time is left unused."""

from __future__ import annotations

from pathlib import Path


def cpu_ticks() -> list[int]:
    """The times of all cores so far, in the order of proc(5): user, nice, system, idle, iowait, and so on."""
    return [int(value) for value in Path("/proc/stat").read_text().splitlines()[0].split()[1:9]]


def idle_share(before: list[int]) -> float:
    """The share of the CPU time that no program has used since `cpu_ticks` returned `before`."""
    spent = [after - earlier for earlier, after in zip(before, cpu_ticks(), strict=True)]
    return (spent[3] + spent[4]) / max(sum(spent), 1)

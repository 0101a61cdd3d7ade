"""A backlog of tasks that only wait, for all sides."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from bench.harness.arrivals import note_start

if TYPE_CHECKING:
    from collections.abc import Iterable

KINDS: Final = 20
SLOTS: Final = 2
"""The number of tasks that one of our workers runs at a time."""


def nap(path: str, number: int, seconds: float) -> int:
    """The body of each task. It returns its number."""
    note_start(path, number)
    time.sleep(seconds)
    return number


def sustained_rate(starts_ms: Iterable[float], skipped: int) -> float:
    """The tasks that have started in a second, after the first `skipped` ones, of which there is at least one."""
    times = sorted(starts_ms)
    return (len(times) - skipped) * 1000 / (times[-1] - times[skipped - 1])

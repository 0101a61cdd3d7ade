"""Empty tasks that arrive at random, for all sides. A task notes its start in a file, and needs no server for it."""

from __future__ import annotations

import os
import random
import time
from itertools import accumulate
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

KINDS: Final = 100


def due_times(tasks: int, rate: float) -> list[float]:
    """Return when each task is due, on the monotonic clock. The times from now are the same in every call.

    The gaps are exponential, and stretched so that even a few tasks have exactly this mean rate.
    """
    chance = random.Random(0)
    times = list(accumulate(chance.expovariate(1) for _ in range(tasks)))
    begun, stretch = time.monotonic(), tasks / rate / times[-1]
    return [begun + due * stretch for due in times]


def arrivals(tasks: int, rate: float) -> Iterator[int]:
    """Yield the number of each task when it is due. A late one moves no other."""
    for number, due in enumerate(due_times(tasks, rate)):
        time.sleep(max(0, due - time.monotonic()))
        yield number


def note_start(path: str, number: int) -> int:
    """The body of each task. It returns its number."""
    line = f"{number} {time.monotonic()}\n"
    file = os.open(path, os.O_WRONLY | os.O_APPEND)  # one short write, which no other process can split
    try:
        os.write(file, line.encode())
    finally:
        os.close(file)
    return number


def waited_ms(path: Path, sent: list[float]) -> list[float]:
    """How long each task took from its time in `sent` to its start. Raises RuntimeError unless each has run once."""
    starts = sorted((int(number), float(at)) for number, at in map(str.split, path.read_text().splitlines()))
    if [number for number, _ in starts] != list(range(len(sent))):
        raise RuntimeError(f"not each of {len(sent)} tasks has run once: there were {len(starts)} starts")
    return [(at - sent[number]) * 1000 for number, at in starts]

"""The tasks of an ordinary application, for both sides: of 100 kinds, 80 wait, 10 compute and 10 do nothing."""

from __future__ import annotations

import random
import time
from itertools import cycle, islice
from typing import Any, Final

WAIT_S: Final = 0.05
COMPUTE_S: Final = 0.2


def wait(_payload: dict[str, Any]) -> bool:
    """Wait, as for the answer of another service."""
    time.sleep(WAIT_S)
    return True


def compute(payload: dict[str, Any]) -> bool:
    """Run Python code for a fixed CPU time, so that the work is the same however many others want the core."""
    until = time.thread_time() + payload.get("cpu_s", COMPUTE_S)
    while time.thread_time() < until:
        sum(number * number for number in range(1000))
    return True


def nothing(_payload: dict[str, Any]) -> bool:
    """Succeed at once."""
    return True


KINDS: Final = {
    f"{function.__name__}.{number}": function
    for function, kinds in ((wait, 80), (compute, 10), (nothing, 10))
    for number in range(kinds)
}


def shuffled(tasks: int) -> list[str]:
    """Return the kinds of so many tasks, always in the same order. Each hundred has every kind once."""
    return list(islice(cycle(random.Random(0).sample(list(KINDS), len(KINDS))), tasks))

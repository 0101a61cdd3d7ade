"""Wait for processes and their effects. Each wait has a condition and a deadline, never a fixed time."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

T = TypeVar("T")

DEADLINE_S = 30.0
SANDBOX_START_S = 180.0
"""For a wait that includes the start of a sandbox, whose migrations alone take 15 s on an idle machine."""
_SHORTEST_PAUSE_S = 0.02


def _pause_s(*, waited_s: float, look_s: float) -> float:
    """How long to pause before the next look.

    A look often opens a connection or starts a process. Frequent looks would take the CPU from what the test waits for,
    so the pause grows with the wait, and with the time that the last look took.
    """
    return max(_SHORTEST_PAUSE_S, min(waited_s / 10, 0.2), min(look_s, 1.0))


def wait_until(condition: Callable[[], bool], what: str, *, deadline_s: float = DEADLINE_S) -> None:
    """Wait until the condition is true. After the deadline, raise AssertionError with `what`."""
    began = look_began = time.monotonic()
    while not condition():
        now = time.monotonic()
        assert now - began < deadline_s, f"waited {deadline_s:.0f} s for {what}"
        time.sleep(_pause_s(waited_s=now - began, look_s=now - look_began))
        look_began = time.monotonic()


async def until(condition: Callable[[], bool]) -> None:
    """Wait in an event loop for a condition that is cheap to check. After the deadline, raise TimeoutError."""
    async with asyncio.timeout(DEADLINE_S):
        while not condition():
            await asyncio.sleep(_SHORTEST_PAUSE_S)


async def eventually(
    read: Callable[[], Awaitable[T]], holds: Callable[[T], object] = bool, *, within_s: float = DEADLINE_S
) -> T:
    """Read a value until it meets the condition, and return it. After the deadline, fail with the last one."""
    began = look_began = time.monotonic()
    while not holds(value := await read()):
        now = time.monotonic()
        assert now - began < within_s, f"after {within_s:.0f} s it is still {value!r}"
        await asyncio.sleep(_pause_s(waited_s=now - began, look_s=now - look_began))
        look_began = time.monotonic()
    return value


def is_alive(pid: int) -> bool:
    """Whether the process runs. A zombie process does not."""
    if sys.platform != "linux":
        listed = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False)
        return listed.stdout.strip()[:1] not in {"", "Z"}
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return False
    return state not in {"Z", "X"}


def wait_until_gone(pid: int) -> None:
    """Wait until the process has ended."""
    wait_until(lambda: not is_alive(pid), f"process {pid} to end")

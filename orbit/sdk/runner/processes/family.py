"""Find and kill what a child has started. Beyond its own process group, this only works on Linux."""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36


def kill_group(group: int) -> None:
    """Kill a process group, if it still exists."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, signal.SIGKILL)


def groups_below(pid: int) -> set[int]:
    """Return the process groups of all descendants. Programs such as `timeout` and browsers make their own."""
    groups, waiting = set(), [pid]
    while waiting:
        with suppress(OSError):  # it has ended meanwhile
            for listed in Path(f"/proc/{waiting.pop()}/task").glob("*/children"):
                waiting += (children := [int(child) for child in listed.read_text().split()])
                groups |= set(map(os.getpgid, children))
    return groups - {os.getpgrp()}


def adopt_orphans() -> None:
    """Become the parent of descendants whose own has died. As process 1, the worker would keep their zombies."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def die_with_parent() -> None:
    """Let the kernel kill this process when its parent ends, even while C code holds the GIL."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))

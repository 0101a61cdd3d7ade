"""Which tasks of a run with processes misbehave, and how."""

from __future__ import annotations

import ctypes
import os
import resource
import signal
import socket
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.sdk import WorkerInterrupted
from tests.support.chaos.history import Cause
from tests.support.chaos.orders import SECOND

if TYPE_CHECKING:
    from collections.abc import Callable

LIMIT_S: Final = 2
"""The time limit of a task that hangs."""
MOST_MB: Final = 250
"""The memory of a child. A worker has about half of it."""
OVERDUE: Final = "EXECUTION_DEADLINE"

_leaked: list[bytes] = []


def receives() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.recv(1)  # receives


def holds_gil() -> None:
    """Run into a deadlock in C. Unlike a computation, it leaves the cores to the others."""
    mutex, lock = ctypes.create_string_buffer(64), ctypes.PyDLL(None).pthread_mutex_lock
    lock(mutex)
    lock(mutex)  # holds_gil


def resists() -> None:
    while True:
        with suppress(WorkerInterrupted):
            time.sleep(600)  # resists


def segfaults() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    ctypes.string_at(0)  # segfaults


def is_killed() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def exits() -> None:
    os._exit(3)


def leaks() -> None:
    _leaked.append(b"x" * (MOST_MB * 2**20))


class Vice(NamedTuple):
    """What a task does, and what Orbit must learn about it. Without a `cause`, the task goes on like any other."""

    act: Callable[[], None]
    cause: Cause | None

    @property
    def hangs(self) -> bool:
        """Whether only its time limit ends it."""
        return self.cause is not None and self.cause.code == OVERDUE


def _line(comment: str) -> str:
    lines = Path(__file__).read_text().splitlines()
    number = next(number for number, line in enumerate(lines, 1) if line.endswith(f"  # {comment}"))
    return f"tests/support/chaos/vices.py:{number}"


VICES: Final = (
    Vice(receives, Cause(OVERDUE, line=_line("receives"))),
    Vice(holds_gil, Cause(OVERDUE, line=_line("holds_gil"))),
    Vice(resists, Cause(OVERDUE, line=_line("resists"))),
    Vice(leaks, None),
    Vice(segfaults, Cause("HANDLER_CRASHED", "SIGSEGV", _line("segfaults"))),
    Vice(is_killed, Cause("HANDLER_CRASHED", "SIGKILL")),
    Vice(exits, Cause("HANDLER_CRASHED", "EXIT_3")),
)


def vice_of(key: str) -> Vice | None:
    """One task in twenty has one: the second task of every tenth committed order. They take turns."""
    if not key.startswith(SECOND):
        return None
    number = int(key.removeprefix(SECOND))
    turn, rest = divmod(number - number // 5, 10)  # every fifth order is rolled back
    return VICES[turn % len(VICES)] if rest == 3 else None

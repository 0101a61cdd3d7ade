"""Locked files show which processes still live, without any clock.

Forks and programs share the lock of a descriptor that they inherit, and the kernel releases it with the last of them.
"""

from __future__ import annotations

import fcntl
import os
import signal
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from tests.support.processes.waiting import is_alive

if TYPE_CHECKING:
    from collections.abc import Iterator

SURVIVE_S: Final = 3.0
"""How long a worker's descendants may need to end after it. It is half a lease."""


@contextmanager
def running(folder: Path, key: str) -> Iterator[tuple[int, bool]]:
    """Lock a task. Yield the descriptor, and whether nothing of another attempt was still running."""
    with (folder / f"task-{key}").open("a") as file:
        alone = _lock(file.fileno(), fcntl.LOCK_EX)
        fcntl.flock(file, fcntl.LOCK_SH)  # so that the next attempt notices this one in either case
        yield file.fileno(), alone


def found_family(folder: Path) -> int:
    """Lock a file for this worker and all that it forks. Return the descriptor."""
    descriptor = os.open(folder / f"family-{os.getpid()}", os.O_CREAT | os.O_WRONLY)
    fcntl.flock(descriptor, fcntl.LOCK_SH)
    return descriptor


class Families:
    """Finds the processes that outlive their worker."""

    def __init__(self, folder: Path, survive_s: float = SURVIVE_S) -> None:
        self._folder, self._survive_s = folder, survive_s
        self._orphaned_at: dict[Path, float] = {}
        self.survivors: list[str] = []

    def look(self) -> bool:
        """Note and kill the survivors, which would keep the worker's streams open. Return whether all have ended."""
        families = list(self._folder.glob("family-*"))
        for path in families:
            if is_alive(worker := int(path.name.removeprefix("family-"))):
                continue
            with path.open() as file:
                free = _lock(file.fileno(), fcntl.LOCK_EX)
            if not free:
                if time.monotonic() - self._orphaned_at.setdefault(path, time.monotonic()) < self._survive_s:
                    continue
                self.survivors += [f"{one} has survived worker {worker}" for one in _kill_holders(path)]
            path.unlink()
        return not families


def _lock(descriptor: int, how: int) -> bool:
    try:
        fcntl.flock(descriptor, how | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _kill_holders(path: Path) -> Iterator[str]:
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or is somebody else's
            if any(one.readlink() == path.resolve() for one in (process / "fd").iterdir()):
                name = (process / "comm").read_text().strip()
                os.kill(int(process.name), signal.SIGKILL)
                yield f"{name} ({process.name})"

"""What another process needs: memory, and open files."""

from __future__ import annotations

import re
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from tests.support.processes.linux import need

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

MIB: Final = 1024 * 1024


def memory(pid: int) -> int:
    """The most memory that a process has had so far, in bytes."""
    need("/proc")
    (line,) = re.findall(r"^VmHWM:\s+(\d+) kB$", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    return int(line) * 1024


@asynccontextmanager
async def bounded(pid: int, most: int) -> AsyncIterator[None]:
    """Assert that a process never takes more than `most` bytes in addition, until the context ends."""
    need("/proc")
    Path(f"/proc/{pid}/clear_refs").write_text("5")  # the peak is what it has now
    before = memory(pid)
    yield
    assert memory(pid) - before < most


def files(pid: int) -> int:
    """How many files and connections a process has open."""
    need("/proc")
    return sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir())

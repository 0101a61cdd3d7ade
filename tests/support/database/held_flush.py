"""A real mysqld whose disk can be slow, full or broken. With a delayed flush, a COMMIT is in memory, but not yet on
disk."""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pytest

from orbit.sandbox import MySQLServer
from orbit.sandbox.mysql.cache import Cache, cache_root
from orbit.sandbox.mysql.mysqld import MysqldProcess
from tests.support.database import admin
from tests.support.database.local import local_program
from tests.support.processes.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator

SOURCE: Final = Path(__file__).with_suffix(".c")
BINARY_LOG: Final = "/binlog."
REDO_LOG: Final = "/#ib_redo|/ib_logfile"
"""The files have the second name before MySQL 8.0.30."""


@dataclass(frozen=True, slots=True)
class HeldFlush:
    """Controls the disk of `server`."""

    server: MySQLServer
    _folder: Path

    @contextmanager
    def holding(self, files: str) -> Iterator[None]:
        """Delay every flush of a file whose path contains `files`, until the context ends."""
        with self._fault("wanted", files):
            yield

    @contextmanager
    def full(self, files: str) -> Iterator[None]:
        """Let files whose path contains `files` be neither written nor grow, as on a full disk, until the context
        ends."""
        with self._fault("full", files):
            yield

    @contextmanager
    def broken(self, files: str) -> Iterator[None]:
        """Let every flush of a file whose path contains `files` fail with EIO, until the context ends."""
        with self._fault("broken", files):
            yield

    @contextmanager
    def _fault(self, name: str, files: str) -> Iterator[None]:
        (self._folder / "held").unlink(missing_ok=True)
        # Replace the file in one step, so that the shim never reads half of it.
        draft = self._folder / "draft"
        draft.write_text(files)
        draft.rename(self._folder / name)
        try:
            yield
        finally:
            (self._folder / name).unlink()

    async def held(self) -> None:
        """Return as soon as a flush is delayed or a write has failed, so the fault has occurred."""
        await until((self._folder / "held").exists)

    async def lock_waits(self) -> int:
        """How many transactions wait for a row lock, for example the lock of a row whose COMMIT is delayed.

        An INSERT that stands still counts too. InnoDB latches a page that it wants to write until the redo log is
        flushed, and no table shows who waits for a latch.
        """
        ((count,),) = await admin.sql(
            self.server.admin,
            "SELECT (SELECT COUNT(*) FROM performance_schema.data_lock_waits) + COUNT(*)"
            " FROM performance_schema.processlist WHERE time >= 3 AND LOCATE('INSERT', info) AND id <> CONNECTION_ID()",
        )
        return int(count)


def compile_shim(folder: Path) -> Path:
    """Compile the C file in this folder. Without a compiler, the test fails."""
    compiler = shutil.which("gcc")
    if compiler is None:
        pytest.fail("gcc is missing; on Debian: apt-get install gcc libc6-dev")
    library = folder / "held_flush.so"
    command = [compiler, "-shared", "-fPIC", "-nostdlib", "-Wall", "-Werror", "-o", str(library), str(SOURCE)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, f"{done.stderr}\non Debian, the C headers are in libc6-dev"
    return library


@contextmanager
def held_flush(folder: Path, *options: str) -> Iterator[HeldFlush]:
    """Start a mysqld with the shim and these options. No flush is delayed yet."""
    program = local_program()
    preloaded = ("env", f"LD_PRELOAD={compile_shim(folder)}", f"HELD_FLUSH={folder}", *program.command)
    control = MysqldProcess(
        replace(program, command=preloaded, options=(*program.options, *options)), Cache(cache_root(os.environ))
    )
    with MySQLServer("with a shim", control.admin, program.version.text, control) as server:
        yield HeldFlush(server, folder)

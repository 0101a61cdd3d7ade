"""Start child processes that end with their parent, and end them by process id, never by name."""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO, TYPE_CHECKING

from orbit.sandbox.processes import tether

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

STOP_DEADLINE_S = 20.0

# PR_SET_PDEATHSIG sends the signal when the THREAD that started the child ends (prctl(2)), not its process. So all
# children are started from this one thread, which runs as long as the process.
_starter = ThreadPoolExecutor(max_workers=1, thread_name_prefix="sandbox-starter")
# Nothing is ever written. The system closes the pipe when this process ends, which `tether` can see without prctl.
_lifeline, _ = os.pipe()


def spawn(
    command: Sequence[str | Path],
    *,
    environ: Mapping[str, str] | None = None,
    folder: Path | None = None,
    stdin: int | None = subprocess.DEVNULL,
    stdout: int | IO[bytes] | None = None,
    stderr: int | IO[bytes] | None = None,
    with_group: bool = False,
) -> subprocess.Popen[bytes]:
    """Start a child that is killed when this process ends, for whatever reason.

    It has its own session, so it does not get the terminal's Ctrl-C, and the sandbox can end its children in order.
    `with_group` is for a supervisor: when it ends, the rest of its process group is killed.
    """
    owner = f"{os.getpid()},{_lifeline}{',group' if with_group else ''}"
    program = [sys.executable, "-I", "-S", tether.__file__, owner, *map(str, command)]
    return _starter.submit(
        subprocess.Popen,
        program,
        env=environ,
        cwd=folder,
        stdin=stdin,
        stdout=stdout,
        stderr=stderr,
        pass_fds=(_lifeline,),
        start_new_session=True,
    ).result()


def end(process: subprocess.Popen[bytes], *, deadline_s: float = STOP_DEADLINE_S) -> int:
    """End a child with SIGTERM, or with SIGKILL after the deadline. Wait for it and return its exit status."""
    if process.poll() is None:
        process.terminate()
        try:
            return process.wait(deadline_s)
        except subprocess.TimeoutExpired:
            process.kill()
    return process.wait()


def tail(path: Path, *, lines: int = 20) -> str:
    """Return the last lines of a log file for an error message, or an empty text if there is no file."""
    try:
        text = path.read_text(errors="replace")
    except OSError:
        return ""
    return "\n".join(text.splitlines()[-lines:])

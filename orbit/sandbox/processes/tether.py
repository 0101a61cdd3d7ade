"""Run a program that ends with its parent: `python -I -S tether.py PARENT[,PIPE[,group]] PROGRAM [ARGUMENT…]`.

If a test run is killed, its mysqld must end too. A killed process cannot do this, but the kernel can, with
PR_SET_PDEATHSIG (prctl(2)). This small program requests it and then becomes PROGRAM with the same process id. A
`preexec_fn` would not be safe, because Python code between fork and exec can deadlock if the parent has threads. This
file imports only the standard library, so that it starts within milliseconds.

Without prctl, a second process watches the descriptor PIPE, whose other end only the parent has open. With `group`,
there always is such a process, and it kills the process group after PROGRAM, because prctl misses grandchildren.
"""

from __future__ import annotations

import ctypes
import os
import select
import signal
import sys

_PR_SET_PDEATHSIG = 1
_POLL_S = 0.05


def main() -> None:
    """Ask the kernel to kill this process when the parent ends, then become PROGRAM."""
    owner, *command = sys.argv[1:]
    parent, pipe, group, *_ = *owner.split(","), "", ""
    prctl = getattr(ctypes.CDLL(None), "prctl", None)
    tied = prctl is not None and prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0) == 0
    if pipe:
        if group or not tied:
            _fork_watcher(int(pipe), group=bool(group))
        os.close(int(pipe))
    # Python ignores these two signals, and exec does not reset ignored signals (execve(2)).
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    # If the parent ended before the call of prctl, the kernel sends no signal.
    if os.getppid() != int(parent):
        os.kill(os.getpid(), signal.SIGKILL)
    os.execvp(command[0], command)  # noqa: S606 - the command is the sandbox's own


def _fork_watcher(pipe: int, *, group: bool) -> None:
    """Start a child that kills this process when the pipe is closed, and that ends with this process."""
    program = os.getpid()
    if os.fork():
        return
    try:
        os.dup2(pipe, 0)
        os.closerange(1, 3)  # readers of the program's output must not wait for the watcher
        closed = False
        while os.getppid() == program:
            if closed:
                os.kill(program, signal.SIGKILL)
                break
            closed = bool(select.select([0], [], [], _POLL_S)[0])
        if group:
            os.killpg(program, signal.SIGKILL)
    finally:
        os._exit(0)


if __name__ == "__main__":
    main()

"""`receiver work --reload`: run the worker in a child process, and restart it when a Python file changes.

Django's own reloader would end the child without a drain. The parent does not ask for the drain with a signal either: a
terminal sends Ctrl-C to both processes, so the child would get two, and stop at once. The parent closes a pipe instead,
which also happens if it is killed.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import subprocess
import sys
from typing import TYPE_CHECKING, Final

from orbit.runtime.extras import MissingExtra, needing
from orbit.runtime.logs import get_logger
from orbit.runtime.process.lifetime import SIGNALS, NewSignals, received
from orbit.runtime.records import DETAILS_VARIABLE
from orbit.runtime.shutdown import HARD_S
from receiver.core.command.run import EXIT_FAILURE, EXIT_USAGE, fail

if TYPE_CHECKING:
    from orbit.runtime.shutdown import Shutdown

_PIPE_VARIABLE: Final = "_RECEIVER_RELOAD_PIPE"

_log: Final = get_logger("receiver.commands.reload")  # users' filters know this name


class _WorkerProcess:
    """The child, which runs the same command line without --reload.

    It stays in the parent's process group, so that a debugger in it can use the terminal.
    """

    def __init__(self) -> None:
        read_fd, self._write_fd = os.pipe()
        self._process = subprocess.Popen(  # noqa: S603 - the user's own command line
            [sys.executable, *(argument for argument in sys.orig_argv[1:] if argument != "--reload")],
            env=os.environ | {_PIPE_VARIABLE: str(read_fd)},
            pass_fds=[read_fd],
        )
        os.close(read_fd)

    def drain(self, timeout_s: float) -> int:
        """Ask for the drain, and return the exit code. Call it only once."""
        os.close(self._write_fd)
        try:
            return self._process.wait(timeout_s + HARD_S)
        except subprocess.TimeoutExpired:  # the child enforces its own timeout, unless it hangs in an import
            self._process.kill()
            return self._process.wait()

    def halt(self) -> None:
        """Make the child stop without finishing its running tasks.

        A worker does that at its second signal. The child may not have got any yet, so send both SIGTERM and SIGINT.
        """
        for signal_number in SIGNALS:
            self._process.send_signal(signal_number)


class _Supervisor:
    """Handles the parent's signals: the first one ends the watching, and a second one halts the child.

    watchfiles takes this object as its `stop_event`, and calls `is_set`.
    """

    def __init__(self) -> None:
        self.child: _WorkerProcess | None = None
        # Tools such as timeout(1) send one signal to the process and again to its group. This counts that as one.
        self._is_new_signal = NewSignals()
        self._signalled = False
        for signal_number in SIGNALS:
            signal.signal(signal_number, self._handle_signal)

    def is_set(self) -> bool:
        # `received` has the signals that arrived while the command was starting, before these handlers were installed.
        return self._signalled or bool(received())

    def _handle_signal(self, number: int, _frame: object) -> None:
        if self._is_new_signal(number) and self.is_set() and self.child is not None:
            self.child.halt()
        self._signalled = True


def run_with_reload(stop_timeout_s: float) -> int:
    """Restart the child after each change until a signal arrives, and return the exit code.

    Each child may take `stop_timeout_s` seconds to stop.
    """
    try:
        with needing("reload"):
            from watchfiles import PythonFilter, watch
    except MissingExtra as error:
        fail(f"--reload {error}", EXIT_USAGE)
    os.environ.setdefault(DETAILS_VARIABLE, "1")  # --reload is for development, so the child logs tracebacks
    logging.getLogger("watchfiles").setLevel(logging.ERROR)
    supervisor = _Supervisor()
    changes = watch(".", watch_filter=PythonFilter(), stop_event=supervisor, ignore_permission_denied=True)
    exit_code = 0
    while not supervisor.is_set():
        supervisor.child = _WorkerProcess()
        try:
            if changed := next(changes, None):
                _log.info("reloading", file=min(path for _, path in changed))
        finally:
            exit_code = supervisor.child.drain(stop_timeout_s)
    return EXIT_FAILURE if exit_code < 0 else exit_code  # it is negative if a signal has killed the child


def take_reload_pipe() -> int | None:
    """Return the child's end of the pipe, or None if this is no child of --reload.

    The pipe is hidden from the processes that tasks start.
    """
    if (text := os.environ.pop(_PIPE_VARIABLE, None)) is None:
        return None
    os.set_inheritable(int(text), False)
    return int(text)


def drain_when_pipe_closes(pipe: int | None, shutdown: Shutdown, stop_timeout_s: float) -> None:
    """Begin the drain when the parent closes the pipe. Needs a running event loop."""
    if pipe is None:
        return
    loop = asyncio.get_running_loop()

    def drain() -> None:
        loop.remove_reader(pipe)
        shutdown.end_within(stop_timeout_s)
        shutdown.drain.set()

    loop.add_reader(pipe, drain)

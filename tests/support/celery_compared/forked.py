"""Start a worker as a real process, but without its imports, which take most of the time of its start.

This is `tests.support.processes.forked` for a sender, which has threads and no event loop.
"""

import json
import os
import select
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

from orbit.sandbox.processes.child import STOP_DEADLINE_S, spawn

_server = None


@contextmanager
def running_fork_server():
    """`Forked` works until the context ends. The server then takes all forks with it, as it does if the sender dies."""
    global _server
    _server, far_end = socket.socketpair()
    with far_end:
        process = spawn([sys.executable, "-m", f"{__package__}.preloading"], stdin=far_end.fileno(), with_group=True)
    try:
        yield
    finally:
        _server.close()
        process.wait(STOP_DEADLINE_S)


class Forked:
    """What the scenarios and `end` use of `subprocess.Popen`."""

    def __init__(self, arguments, environ, log):
        self.args, self.returncode = arguments, None
        self._link, far_link = socket.socketpair()
        with far_link, Path(os.devnull).open("rb") as nothing:
            socket.send_fds(_server, [b"."], [far_link.fileno(), nothing.fileno(), log.fileno(), log.fileno()])
        request = {"arguments": arguments, "env": environ, "cwd": str(Path.cwd())}
        self._link.sendall(json.dumps(request).encode() + b"\n")
        self.pid = self._read_number()

    def poll(self):
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout=None):
        if self.returncode is None:
            if not select.select([self._link], [], [], timeout)[0]:
                raise subprocess.TimeoutExpired(self.args, timeout)
            self.returncode = self._read_number()
            self._link.close()
        return self.returncode

    def terminate(self):
        self._send_signal(signal.SIGTERM)

    def kill(self):
        self._send_signal(signal.SIGKILL)

    def _send_signal(self, which):
        if self.poll() is None:
            with suppress(ProcessLookupError):  # its exit code is on the way
                os.kill(self.pid, which)

    def _read_number(self):
        with self._link.makefile("rb", buffering=0) as answers:  # a buffer could swallow the next line
            line = answers.readline()
        assert line, "the fork server has ended; its error is in sender.log"
        return int(line)

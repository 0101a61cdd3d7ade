"""A command that programs/forks.py has forked, because its imports would take most of its time."""

import json
import os
import select
import signal
import socket
from contextlib import ExitStack, suppress
from pathlib import Path


class Forked(ExitStack):
    """What the checks use of `subprocess.Popen`. The command's stdin is empty, and its stderr is the test's."""

    def __init__(self, requests, arguments, variables):
        super().__init__()
        self.returncode = None
        ours, theirs = socket.socketpair()
        reading, writing = os.pipe()
        self.stdout = self.enter_context(os.fdopen(reading))
        with ours, theirs, Path(os.devnull).open("rb") as empty, os.fdopen(writing, "wb"):
            socket.send_fds(requests, [b"."], [theirs.fileno(), empty.fileno(), writing, 2])
            ours.sendall(json.dumps([arguments, variables], default=str).encode() + b"\n")
            # Without a buffer, so that `select` knows whether the exit code has come.
            self._reports = self.enter_context(ours.makefile("rb", buffering=0))
        self.pid = int(self._reports.readline())

    def poll(self, timeout=0):
        if self.returncode is None and select.select([self._reports], [], [], timeout)[0]:
            self.returncode = int(self._reports.readline())
        return self.returncode

    def wait(self, timeout):
        assert self.poll(timeout) is not None, f"the command has not ended within {timeout} s"

    def communicate(self, timeout):
        """Only the timeout of the test limits the reading."""
        output = self.stdout.read()
        self.wait(timeout)
        return output, None

    def terminate(self):
        self._send(signal.SIGTERM)

    def kill(self):
        self._send(signal.SIGKILL)

    def _send(self, number):
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

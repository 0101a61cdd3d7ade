"""Processes that programs/forks.py forks, because their imports would take most of their time."""

import atexit
import os
import select
import signal
import socket
import subprocess
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.compat.startup.fork_requests import ask_for_fork

FORKS = Path(__file__).parent / "programs/forks.py"


def start_forks(python, preload, folder, variables):
    """Start a process that forks others, and return the path of its socket. It ends with this process.

    `preload` is what it imports: "libraries", or of the version in the folder, "commands" or "node".
    """
    stack = ExitStack()
    atexit.register(stack.close)
    address = str(Path(stack.enter_context(tempfile.TemporaryDirectory()), "forks"))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(address)
        listener.listen()
        command = [python, FORKS, preload, str(listener.fileno())]
        stack.enter_context(
            subprocess.Popen(command, cwd=folder, env=variables, stdin=subprocess.PIPE, pass_fds=[listener.fileno()])
        )
    return address


class Forked(ExitStack):
    """What the checks use of `subprocess.Popen`. The process's stdin and stdout are pipes; its stderr is the test's."""

    def __init__(self, address, arguments, variables, folder):
        super().__init__()
        self.returncode = None
        (their_stdin, our_stdin), (our_stdout, their_stdout) = os.pipe(), os.pipe()
        self._stdin = self.enter_context(os.fdopen(our_stdin, "w"))
        self.stdout = self.enter_context(os.fdopen(our_stdout))
        with os.fdopen(their_stdin), os.fdopen(their_stdout, "w"):
            descriptors = {0: their_stdin, 1: their_stdout, 2: 2}
            self._reports = self.enter_context(ask_for_fork(address, arguments, variables, folder, descriptors))
        self.pid = int(self._reports.readline())

    def poll(self, timeout=0):
        if self.returncode is None and select.select([self._reports], [], [], timeout)[0]:
            self.returncode = int(self._reports.readline())
        return self.returncode

    def wait(self, timeout):
        assert self.poll(timeout) is not None, f"the command has not ended within {timeout} s"

    def communicate(self, timeout):
        """Only the timeout of the test limits the reading."""
        self._stdin.close()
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

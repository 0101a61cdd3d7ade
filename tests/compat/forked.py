"""Processes that programs/forks.py forks, because their imports would take most of their time."""

import atexit
import os
import socket
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.compat.startup.fork_requests import ask_for_fork
from tests.support.processes.forked_popen import ForkedPopen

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


class Forked(ForkedPopen, ExitStack):
    """A process whose stdin and stdout are pipes, which the end of the context closes."""

    def __init__(self, address, arguments, variables, folder, *, with_errors):
        ExitStack.__init__(self)
        (their_stdin, our_stdin), (our_stdout, their_stdout) = os.pipe(), os.pipe()
        self._stdin = self.enter_context(os.fdopen(our_stdin, "w"))
        self.stdout = self.enter_context(os.fdopen(our_stdout))
        with os.fdopen(their_stdin), os.fdopen(their_stdout, "w"):
            descriptors = {0: their_stdin, 1: their_stdout, 2: their_stdout if with_errors else 2}
            reports = self.enter_context(ask_for_fork(address, arguments, variables, folder, descriptors))
        ForkedPopen.__init__(self, arguments, reports)

    def communicate(self, timeout):
        """Only the timeout of the test limits the reading."""
        self._stdin.close()
        output = self.stdout.read()
        self.wait(timeout)
        return output, None

"""A process that a fork server has started, for callers without an event loop. `forked.py` is for those with one."""

import os
import select
import signal
import subprocess
from contextlib import suppress


class ForkedPopen:
    """What tests use of `subprocess.Popen`.

    `reports` is the file on which the server writes a line with the process id, and later one with the exit code. It
    must have no buffer, so that `select` knows whether the exit code has come.
    """

    def __init__(self, arguments, reports):
        self.args, self.returncode = arguments, None
        self._reports = reports
        self.pid = self._read_number()

    def poll(self):
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout=None):
        if self.returncode is None:
            if not select.select([self._reports], [], [], timeout)[0]:
                raise subprocess.TimeoutExpired(self.args, timeout)
            self.returncode = self._read_number()
            self._reports.close()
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
        line = self._reports.readline()
        assert line, "the fork server has ended; its error is on the stderr of the process that started it"
        return int(line)

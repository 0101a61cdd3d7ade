"""Fork processes that have the product's code of a checkout or a commit."""

import json
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from tests.compat.releases import extract
from tests.support.checkout import ROOT

DEADLINE_S = 120.0
_PRODUCT = ("cmd", "orbit", "receiver")


class Process:
    """A forked process. Both its streams go to the file `log`."""

    def __init__(self, link, log):
        self._link = link
        self._answers = link.makefile("rb", buffering=0)
        self._log = log
        self.pid = int(self._answers.readline())
        self.code = None

    @property
    def output(self):
        return self._log.read_text()

    def has_ended(self, within_s=0.0):
        if self.code is None and select.select([self._link], [], [], within_s)[0]:
            self.code = int(self._answers.readline())
            self._answers.close()
            self._link.close()
        return self.code is not None

    def send(self, which):
        if not self.has_ended():
            with suppress(ProcessLookupError):  # its exit code is on the way
                os.kill(self.pid, which)

    def wait(self):
        if not self.has_ended(DEADLINE_S):
            self.end(signal.SIGKILL)
            raise AssertionError(f"waited {DEADLINE_S:.0f} s for the end of {self._log}")
        return self

    def end(self, which):
        self.send(which)
        self.wait()


class Version:
    """One version of the product. Any thread can start processes with it."""

    def __init__(self, root, server):
        self._root = root
        self._server = server

    def start(self, arguments, variables, log, stdin=None):
        """Start `python ARGUMENTS`, in the way that `fork_server.py` describes."""
        link, far_link = socket.socketpair()
        with far_link, Path(os.devnull).open() as nothing, log.open("a") as output:
            streams = (stdin or nothing, output, output)
            socket.send_fds(self._server, [b"."], [file.fileno() for file in (far_link, *streams)])
        request = {"arguments": arguments, "env": variables, "cwd": str(self._root)}
        link.sendall(json.dumps(request).encode() + b"\n")
        return Process(link, log)


class Ended(NamedTuple):
    code: int
    output: str


class Shell:
    """A process of `inside/shell.py`. If a command crashes it, the next one gets a new process."""

    def __init__(self, version):
        self._version = version
        self._process = None
        self._link = None

    def run(self, arguments, variables, log):
        if self._process is None:
            self._link, far_link = socket.socketpair()
            self._link.settimeout(DEADLINE_S)
            with far_link:
                self._process = self._version.start(["-m", "tests.support.operator.inside.shell"], {}, log, far_link)
        self._link.sendall(json.dumps({"arguments": arguments, "env": variables, "log": str(log)}).encode() + b"\n")
        if answer := self._link.recv(16):
            return Ended(int(answer), log.read_text())
        code = self._process.wait().code
        self.close()
        return Ended(code, log.read_text())

    def close(self):
        if self._process is not None:
            self._process.end(signal.SIGKILL)
            self._link.close()
            self._process = None


@contextmanager
def open_version(source, folder):
    """`source` is a commit, or the path of a checkout. Another checkout is copied, because it may change meanwhile."""
    root = ROOT if Path(source).resolve() == ROOT else _copy(source, folder)
    ours, theirs = socket.socketpair()
    with theirs:
        server = subprocess.Popen(
            [sys.executable, "-m", "tests.support.operator.inside.server"],
            cwd=root,
            env={"PATH": os.environ["PATH"], "PYTHONPATH": os.pathsep.join([str(root), str(ROOT)])},
            stdin=theirs,
            stdout=theirs,
        )
    with server, ours:  # it ends when the socket closes
        yield Version(root, ours)


def _copy(source, folder):
    folder.mkdir()
    if Path(source).is_dir():
        for name in _PRODUCT:
            shutil.copytree(Path(source, name), folder / name)
        shutil.copy(Path(source, "schema.sql"), folder)
    else:
        extract(source, folder)
        shutil.rmtree(folder / "tests")  # all versions get today's model
    return folder.resolve()

"""Start a Python program as a real process, but without its imports, which take most of a command's time.

The process is forked from `fork_server.py`. It has its own id, environment, streams, signals and exit code. A test of
how a program starts, what it imports, or how much memory it needs must start it from nothing instead.
"""

from __future__ import annotations

import asyncio
import atexit
import json
import os
import signal
import socket
import subprocess
import sys
from asyncio.subprocess import DEVNULL, PIPE
from contextlib import ExitStack, suppress
from functools import cache
from typing import TYPE_CHECKING

from tests.support.checkout import ROOT
from tests.support.platform.layout import THIS_LAYOUT

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

_LONGEST_LINE = 2**24


class Forked:
    """What tests use of `asyncio.subprocess.Process`."""

    def __init__(self) -> None:
        self.pid = 0
        self.returncode: int | None = None
        self.stdin: asyncio.StreamWriter | None = None
        self.stdout: asyncio.StreamReader | None = None
        self.stderr: asyncio.StreamReader | None = None
        self._ending: asyncio.Task[None]

    async def wait(self) -> int:
        await asyncio.shield(self._ending)
        return self.returncode

    async def communicate(self, given: bytes = b"") -> tuple[bytes | None, bytes | None]:
        if self.stdin is not None:
            self.stdin.write(given)
            self.stdin.close()
        out, err = await asyncio.gather(_rest_of(self.stdout), _rest_of(self.stderr))
        await self.wait()
        return out, err

    def send_signal(self, which: int) -> None:
        if self.returncode is not None:
            raise ProcessLookupError
        with suppress(ProcessLookupError):  # its exit code is on the way
            os.kill(self.pid, which)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    async def _start(self, request: bytes, stdin: int, stdout: int, stderr: int) -> None:
        link, far_link = socket.socketpair()
        with far_link, ExitStack() as theirs:
            self.stdin, far_in = await _to_child(stdin, theirs)
            self.stdout, far_out = await _from_child(stdout, theirs)
            self.stderr, far_err = await _from_child(stderr, theirs)
            socket.send_fds(_server(), [b"."], [far_link.fileno(), far_in, far_out, far_err])
        answers, requests = await asyncio.open_connection(sock=link)
        requests.write(request + b"\n")
        line = await answers.readline()
        assert line, "the fork server has ended; its error is on the stderr of the first test that used it"
        self.pid = int(line)
        self._ending = asyncio.create_task(self._end(answers, requests), name="forked-end")

    async def _end(self, answers: asyncio.StreamReader, requests: asyncio.StreamWriter) -> None:
        try:
            self.returncode = int(await answers.readline())
        finally:
            requests.close()
            if self.stdin is not None:
                self.stdin.close()


async def python(
    *arguments: str | Path,
    env: Mapping[str, str],
    cwd: Path = ROOT,
    stdin: int = DEVNULL,
    stdout: int = PIPE,
    stderr: int = PIPE,
) -> Forked | asyncio.subprocess.Process:
    """Start a file, a folder, or `-m` and a module. Each stream is PIPE, DEVNULL or a descriptor.

    Python reads its own variables only when it starts. So with one of them, the program starts from nothing. The same
    holds for another layout of Orbit's tables than that of the tests.
    """
    other_layout = any(env.get(name, ours) != ours for name, ours in THIS_LAYOUT.items())
    if other_layout or any(name.startswith("PYTHON") for name in env):
        return await asyncio.create_subprocess_exec(
            sys.executable, *arguments, env=env, cwd=cwd, stdin=stdin, stdout=stdout, stderr=stderr
        )
    process = Forked()
    request = {"arguments": [str(one) for one in arguments], "env": dict(env), "cwd": str(cwd)}
    await process._start(json.dumps(request).encode(), stdin, stdout, stderr)
    return process


@cache
def _server() -> socket.socket:
    """The socket of this process's fork server, which ends when it closes."""
    ours, theirs = socket.socketpair()
    with theirs:
        server = subprocess.Popen(
            [sys.executable, "-m", "tests.support.processes.fork_server"],
            cwd=ROOT,
            env={"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), **THIS_LAYOUT},
            stdin=theirs,
            stdout=theirs,
        )
    atexit.register(server.wait)
    atexit.register(ours.close)
    return ours


async def _to_child(stream: int, theirs: ExitStack) -> tuple[asyncio.StreamWriter | None, int]:
    if stream != PIPE:
        return None, _descriptor(stream, theirs)
    reading, writing = os.pipe()
    theirs.callback(os.close, reading)
    loop = asyncio.get_running_loop()
    transport, protocol = await loop.connect_write_pipe(
        lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader()), os.fdopen(writing, "wb", 0)
    )
    return asyncio.StreamWriter(transport, protocol, None, loop), reading


async def _from_child(stream: int, theirs: ExitStack) -> tuple[asyncio.StreamReader | None, int]:
    if stream != PIPE:
        return None, _descriptor(stream, theirs)
    reading, writing = os.pipe()
    theirs.callback(os.close, writing)
    reader = asyncio.StreamReader(_LONGEST_LINE)
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), os.fdopen(reading, "rb", 0)
    )
    return reader, writing


def _descriptor(stream: int, theirs: ExitStack) -> int:
    if stream == DEVNULL:
        stream = os.open(os.devnull, os.O_RDWR)
        theirs.callback(os.close, stream)
    return stream


async def _rest_of(stream: asyncio.StreamReader | None) -> bytes | None:
    return None if stream is None else await stream.read()

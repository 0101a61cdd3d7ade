"""`orbit` as a process, with the settings of one credential."""

from __future__ import annotations

import asyncio
import json
import os
import pty
import termios
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from tests.support.processes.forked import Forked, python

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

DEADLINE_S = 30.0


class Done(NamedTuple):
    """How a command ended."""

    code: int
    out: str
    err: str

    def lines(self) -> list[dict[str, str]]:
        """The lines of a command that succeeded, split at blanks: documents hold none here."""
        assert self.code == 0, self
        return [dict(part.split("=", 1) for part in one.split(" ")) for one in self.out.splitlines()]

    def objects(self) -> list[dict[str, Any]]:
        """The objects of a command with --json that succeeded."""
        assert self.code == 0, self
        return [json.loads(one) for one in self.out.splitlines()]


class Shell:
    """Runs `orbit` with the settings of one credential."""

    def __init__(self, directory: Path, url: str, credentials: dict[str, Any]) -> None:
        path = directory / "credentials.json"
        path.touch(0o600)
        path.write_text(json.dumps(credentials))
        self._variables = {"ORBIT_URL": url, "ORBIT_CREDENTIALS_FILE": str(path)}

    async def __call__(self, *arguments: str, stdin: str = "") -> Done:
        async with self.open(*arguments) as process, asyncio.timeout(DEADLINE_S):
            out, err = await process.communicate(stdin.encode())
            assert process.returncode is not None
            return Done(process.returncode, out.decode(), err.decode())

    async def in_terminal(self, columns: int, *arguments: str, says: str = "") -> list[str]:
        """Run a command whose stdout is a terminal. Return the lines that it wrote there."""
        ours, terminal = pty.openpty()
        with os.fdopen(ours, "rb", buffering=0) as screen:
            try:
                termios.tcsetwinsize(terminal, (24, columns))
                async with self.open(*arguments, stdout=terminal) as process, asyncio.timeout(DEADLINE_S):
                    # The output is shorter than the terminal's buffer.
                    _, err = await process.communicate()
                    assert (process.returncode, err) == (0, says.encode())
            finally:
                os.close(terminal)
            written = b""
            with suppress(OSError):  # the end of a terminal
                while part := screen.read(4096):
                    written += part
        return written.decode().splitlines()

    @asynccontextmanager
    async def open(self, *arguments: str, stdout: int = asyncio.subprocess.PIPE) -> AsyncIterator[Forked]:
        """Run a command while inside."""
        environ = {"PATH": os.environ["PATH"], **self._variables}
        process = await python("cmd/orbit", *arguments, env=environ, stdin=asyncio.subprocess.PIPE, stdout=stdout)
        try:
            yield process
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()

"""`orbit` as a process that is forked after the imports, because they take most of the time of a command."""

from __future__ import annotations

import asyncio
import importlib
import json
import os
import signal
import sys
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import mkdtemp
from typing import TYPE_CHECKING, Any

from orbit.launch import orbit
from tests.support.checkout import ROOT
from tests.support.processes.shell import DEADLINE_S, Done, Shell

if TYPE_CHECKING:
    from asyncio.subprocess import Process
    from collections.abc import AsyncIterator


@asynccontextmanager
async def forking() -> AsyncIterator[Process]:
    """Run the process that forks, one command at a time. The end of the context also ends a command that hangs."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", __name__),
        cwd=ROOT,
        env={"PATH": os.environ["PATH"]},
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        start_new_session=True,
    )
    try:
        yield process
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        await process.communicate()


class ForkedShell(Shell):
    """Commands that need a pipe or a terminal still start from nothing."""

    def __init__(self, parent: Process, directory: Path, url: str, credentials: dict[str, Any]) -> None:
        super().__init__(directory, url, credentials)
        self._parent = parent
        self._directory = directory

    async def __call__(self, *arguments: str, stdin: str = "") -> Done:
        if stdin:
            return await super().__call__(*arguments, stdin=stdin)
        folder = Path(mkdtemp(dir=self._directory))
        self._parent.stdin.write(json.dumps([arguments, self._variables, str(folder)]).encode() + b"\n")
        async with asyncio.timeout(DEADLINE_S):
            code, of_folder = json.loads(await self._parent.stdout.readline())
        assert of_folder == str(folder), "this is the end of an earlier command"
        return Done(code, (folder / "out").read_text(), (folder / "err").read_text())


def _serve() -> None:
    for name in ("main", "queue", "schedule", "sub", "task"):
        importlib.import_module(f"orbit.cli.{name}")
    for line in sys.stdin:
        arguments, variables, folder = json.loads(line)
        if not (pid := os.fork()):
            for descriptor, path in enumerate((os.devnull, f"{folder}/out", f"{folder}/err")):
                os.dup2(os.open(path, os.O_RDWR | os.O_CREAT), descriptor)
            os.environ.update(variables)
            sys.argv = ["orbit", *arguments]
            orbit()
        print(json.dumps([os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), folder]), flush=True)


if __name__ == "__main__":
    _serve()

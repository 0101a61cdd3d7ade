"""Run commands of `receiver` that end by themselves. Each is a process of its own, but they share the imports.

Most of the time of a command is spent on importing. So one process imports, and forks for each command.
"""

from __future__ import annotations

import asyncio
import gc
import importlib
import json
import os
import pkgutil
import signal
import sys
from contextlib import asynccontextmanager
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, NamedTuple

from orbit import launch
from tests.support.checkout import ROOT

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping
    from typing import Any

LONGEST_S = 60
"""A command that takes longer ends with SIGALRM."""


class Answer(NamedTuple):
    """What a command has answered. `log` holds the JSON lines of stderr, `said` its other lines."""

    code: int
    out: str
    said: list[str]
    log: list[dict[str, Any]]

    @property
    def objects(self) -> list[dict[str, Any]]:
        """The objects that a command with `--json` has printed."""
        return [json.loads(line) for line in self.out.splitlines()]


class Commands:
    """Runs one command at a time, whatever its exit code is."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def __call__(self, *commands: str, variables: Mapping[str, str]) -> list[Answer]:
        """Run commands one after the other. Their words have no spaces."""
        return [await self.one(*command.split(), variables=variables) for command in commands]

    async def one(self, *words: str, variables: Mapping[str, str]) -> Answer:
        """Run one command."""
        self._process.stdin.write(json.dumps([words, dict(variables)]).encode() + b"\n")
        code, out, err = json.loads(await self._process.stdout.readline())
        answer = Answer(code, out, [], [])
        for line in err.splitlines():
            if line.startswith("{"):
                answer.log.append(json.loads(line))
            else:
                answer.said.append(line)
        return answer


@asynccontextmanager
async def commands() -> AsyncIterator[Commands]:
    """Keep the process that forks until the context ends."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", __name__),
        cwd=ROOT,
        env={"PATH": os.environ["PATH"]},
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        limit=2**24,
    )
    try:
        yield Commands(process)
    finally:
        process.stdin.close()
        await process.communicate()


async def ran(*lines: str, variables: Mapping[str, str]) -> list[Answer]:
    """Run commands one after the other, for a test that does so only once."""
    async with commands() as run:
        return await run(*lines, variables=variables)


def _forked(words: list[str], variables: dict[str, str]) -> tuple[int, str, str]:
    with TemporaryFile("w+") as out, TemporaryFile("w+") as err:
        if (pid := os.fork()) == 0:
            for number, target in enumerate((os.open(os.devnull, os.O_RDONLY), out.fileno(), err.fileno())):
                os.dup2(target, number)
            os.environ.update(variables)
            sys.argv = ["receiver", *words]
            signal.alarm(LONGEST_S)
            launch.receiver()
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        out.seek(0)
        err.seek(0)
        return code, out.read(), err.read()


if __name__ == "__main__":
    works = [f"receiver.commands.{one.name}" for one in pkgutil.iter_modules([ROOT / "receiver" / "commands"])]
    for name in ("receiver.cli", *works, "httpcore", "anyio._backends._asyncio"):
        importlib.import_module(name)
    gc.freeze()
    for request in sys.stdin:
        print(json.dumps(_forked(*json.loads(request))), flush=True)

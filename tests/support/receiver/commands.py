"""Run commands of `receiver` that end by themselves, each as a forked process."""

from __future__ import annotations

import asyncio
import json
import os
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, NamedTuple

from tests.support.processes.forked import python

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping
    from typing import Any

LONGEST_S = 60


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

    async def __call__(self, *commands: str, variables: Mapping[str, str]) -> list[Answer]:
        """Run commands one after the other. Their words have no spaces."""
        return [await self.one(*command.split(), variables=variables) for command in commands]

    async def one(self, *words: str, variables: Mapping[str, str], within_s: float = LONGEST_S) -> Answer:
        """Run one command."""
        process = await python("cmd/receiver", *words, env={"PATH": os.environ["PATH"], **variables})
        try:
            out, err = await asyncio.wait_for(process.communicate(), within_s)
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
        answer = Answer(process.returncode, out.decode(), [], [])
        for line in err.decode().splitlines():
            if line.startswith("{"):
                answer.log.append(json.loads(line))
            else:
                answer.said.append(line)
        return answer


@asynccontextmanager
async def commands() -> AsyncIterator[Commands]:
    yield Commands()


ran = Commands()

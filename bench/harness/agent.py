"""A process of a benchmark that gets its commands as lines of JSON. `Agent` sends them, and `serve` runs in the
process.

Times are seconds of CLOCK_MONOTONIC, which is the same clock for all processes of a machine.
"""

from __future__ import annotations

import asyncio
import json
import os
import select
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from orbit.sandbox.processes.child import end, spawn, tail

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping
    from types import TracebackType
    from typing import Self

ROOT: Final = Path(__file__).resolve().parents[2]
START_S: Final = 60.0
STOP_S: Final = 60.0
ANSWER_S: Final = 300.0
"""The deadline for an answer. Even on a slow machine, every step is faster."""


class AgentFailed(Exception):
    """An agent has ended or did not answer. The message has the end of its log."""


class Agent:
    """One running agent. It ends with the context.

    `module` is its program, and `root` the folder with all code. Its stderr is written to a file in `folder`.
    """

    def __init__(
        self, module: str, *arguments: str, environ: Mapping[str, str], folder: Path, root: Path = ROOT
    ) -> None:
        self.name = module.rpartition(".")[2]
        self._log = folder / f"{self.name}-{os.urandom(4).hex()}.log"
        with self._log.open("wb") as log:
            self._process = spawn(
                [sys.executable, "-m", module, *arguments],
                environ=environ,
                folder=root,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        try:
            self.answer(START_S)
        except BaseException:
            end(self._process)
            raise

    @property
    def pid(self) -> int:
        """Its process id."""
        return self._process.pid

    def call(self, command: str, **arguments: Any) -> dict[str, Any]:
        """Send a command and wait for its answer. Raises AgentFailed."""
        self.ask(command, **arguments)
        return self.answer()

    def ask(self, command: str, **arguments: Any) -> None:
        """Send a command without waiting. Call `answer` before the next command."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps([command, arguments]).encode() + b"\n")
        self._process.stdin.flush()

    def answer(self, within_s: float = ANSWER_S) -> dict[str, Any]:
        """Wait for the answer to the last command. Raises AgentFailed."""
        assert self._process.stdout is not None
        # An answer is one line, and there is never more than one. So the reader's buffer is empty afterwards.
        ready, _, _ = select.select([self._process.stdout], [], [], within_s)
        line = self._process.stdout.readline() if ready else b""
        if not line:
            why = "has ended" if ready else f"did not answer in {within_s:.0f} s"
            raise AgentFailed(f"the agent {self.name} {why}\n{tail(self._log)}")
        answer: dict[str, Any] = json.loads(line)
        return answer

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()  # an agent ends when its stdin closes
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(STOP_S)
        end(self._process)
        assert self._process.stdout is not None
        self._process.stdout.close()


async def serve(**commands: Callable[..., Awaitable[dict[str, Any]]]) -> None:
    """Run as an agent: read commands from stdin until it closes, and write an answer for each to stdout."""
    print("{}", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        command, arguments = json.loads(line)
        print(json.dumps(await commands[command](**arguments)), flush=True)

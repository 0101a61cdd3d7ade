"""The receiver as a separate process, and its deliveries in the platform's database."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from orbit.protocol.json.values import new_id
from tests.support.checkout import ROOT
from tests.support.database.admin import named_rows
from tests.support.processes.forked import python
from tests.support.processes.waiting import eventually
from tests.support.wire.events import QUEUE

if TYPE_CHECKING:
    import signal
    from collections.abc import Callable, Mapping
    from typing import Self

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api

WAIT_S = 30.0


class ReceiverProcess:
    """One run of `receiver`, or of a fault point. The end of the context kills the process if it still runs.

    `log` holds the JSON lines of stderr, `noise` its other lines.
    """

    def __init__(
        self,
        *command: str,
        variables: Mapping[str, str],
        module: str | None = None,
        own_group: bool = False,
        root: Path = ROOT,
    ) -> None:
        """With `own_group`, it leads a process group, which a test may signal as a whole. `root` has its code."""
        self._root = root
        self._own_group = own_group
        program = ("cmd/receiver",) if module is None else ("-m", module)
        self._command = (sys.executable, *program, *command)
        # Other modules are applications, which decide themselves what is imported first.
        self._forks = module is None or module.startswith(f"{__package__}.")
        self._variables = dict(variables)
        self._process: asyncio.subprocess.Process | None = None
        self._reading: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        self.log: list[dict[str, Any]] = []
        self.noise: list[str] = []

    async def __aenter__(self) -> Self:
        environ = {"PATH": os.environ["PATH"], **self._variables}
        if self._root != ROOT:
            environ["PYTHONPATH"] = str(self._root)  # an embedded node looks nowhere else
        if self._forks and not self._own_group and self._command[0] == sys.executable:
            self._process = await python(*self._command[1:], env=environ, cwd=self._root)
        else:
            self._process = await asyncio.create_subprocess_exec(
                *self._command,
                cwd=self._root,
                env=environ,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                start_new_session=self._own_group,
            )
        self._reading = asyncio.create_task(self._read(self._process), name="receiver-log")
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._process is not None
        assert self._reading is not None
        if self._process.returncode is None:
            with suppress(ProcessLookupError):
                self._process.kill()
        await self._process.wait()
        await self._reading

    @property
    def pid(self) -> int:
        """The process's id."""
        assert self._process is not None
        return self._process.pid

    def send(self, which: signal.Signals) -> None:
        """Send a signal and do not wait."""
        assert self._process is not None
        self._process.send_signal(which)

    async def ended(self, within_s: float = WAIT_S) -> tuple[int, str]:
        """Wait for its end. Return the exit code and stdout."""
        assert self._process is not None
        assert self._process.stdout is not None
        async with asyncio.timeout(within_s):
            out = await self._process.stdout.read()
            code = await self._process.wait()
        assert self._reading is not None
        await self._reading
        return code, out.decode()

    async def logged(
        self, predicate: Callable[[dict[str, Any]], bool], *, count: int = 1, within_s: float = WAIT_S
    ) -> list[dict[str, Any]]:
        """Wait until the log has `count` matching lines, earlier ones included, and return them."""
        try:
            async with asyncio.timeout(within_s):
                while len(found := [line for line in self.log if predicate(line)]) < count:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            raise AssertionError(f"{count} lines did not come: {self.log} {self.noise}") from None
        return found

    async def _read(self, process: asyncio.subprocess.Process) -> None:
        assert process.stderr is not None
        async for raw in process.stderr:
            line = raw.decode().rstrip("\n")
            try:
                self.log.append(json.loads(line))
            except ValueError:
                self.noise.append(line)
            self._changed.set()


def outcome(word: str) -> Callable[[dict[str, Any]], bool]:
    """Match lines that report this outcome of an event."""
    return lambda line: line["message"] == f"event {word}"


def message(text: str) -> Callable[[dict[str, Any]], bool]:
    """Match lines with this message."""
    return lambda line: line["message"] == text


def receiver_variables(
    directory: Path, *, url: str, credentials: Mapping[str, Any], dsn: DSN, subscription_id: str | None = None
) -> dict[str, str]:
    """The environment variables of a receiver. The credentials are in a file, as bootstrap writes it."""
    path = directory / f"{new_id()}.json"
    path.touch(0o600)
    path.write_text(json.dumps(credentials))
    variables = {"ORBIT_URL": url, "ORBIT_CREDENTIALS_FILE": str(path), "ORBIT_RECEIVER_DSN": dsn.render()}
    return variables if subscription_id is None else {**variables, "ORBIT_SUBSCRIPTION_ID": subscription_id}


def variables_without_orbit(dsn: DSN) -> dict[str, str]:
    """The environment variables of a command that only reads the receiver's tables."""
    return {
        "ORBIT_URL": "http://127.0.0.1:1",
        "ORBIT_QUEUE_ID": QUEUE,
        "ORBIT_TOKEN": "t" * 43,
        "ORBIT_RECEIVER_DSN": dsn.render(),
    }


async def subscribe(api: Api, **given: Any) -> str:
    """Subscribe to cancellations, or as given. Return the subscription's id."""
    answer = await api.subscribe(**given)
    assert answer.status_code == 201, answer.text
    subscription_id: str = answer.json()["subscription_id"]
    return subscription_id


async def cancelled_task(api: Api) -> str:
    """Submit a task and cancel it. Return its id."""
    submitted = await api.submit()
    assert submitted.status_code == 201, submitted.text
    task_id: str = submitted.json()["task"]["task_id"]
    cancelled = await api.cancel(task_id)
    assert cancelled.status_code == 200, cancelled.text
    return task_id


async def deliveries(platform: DSN, subscription_id: str) -> list[dict[str, Any]]:
    """A subscription's deliveries with their task ids, oldest first."""
    return await named_rows(
        platform,
        "SELECT d.*, e.task_id FROM deliveries AS d JOIN events AS e USING (event_id)"
        " WHERE d.subscription_id = %s ORDER BY d.created_at, d.delivery_id",
        subscription_id,
    )


async def until_deliveries(
    platform: DSN,
    subscription_id: str,
    condition: Callable[[list[dict[str, Any]]], bool],
    *,
    within_s: float = WAIT_S,
) -> list[dict[str, Any]]:
    """Wait until the platform's rows match, and return them."""
    return await eventually(lambda: deliveries(platform, subscription_id), condition, within_s=within_s)

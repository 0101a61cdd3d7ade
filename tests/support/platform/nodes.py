"""A platform for tests: nodes in this process or in a separate one, and credentials for one test only."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import ssl
import sys
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache
from typing import TYPE_CHECKING, Any

import httpx
import pytest

from orbit.mysql.dsn import DSN
from orbit.mysql.pool import LanePool
from orbit.mysql.times import DEFAULT_TIMES, LaneTimes
from orbit.protocol.http.tasks import EventType
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.server.platform import Platform
from orbit.server.run.app import create_app
from orbit.server.run.bootstrap import bootstrap
from orbit.server.run.serve import listener, server
from orbit.server.wake import Wake
from tests.support.checkout import ROOT
from tests.support.page_login import PASSWORD
from tests.support.processes.forked import python
from tests.support.processes.reports import ProcessReport, report_on
from tests.support.processes.waiting import until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Hashable, Iterator, Sequence
    from contextlib import AbstractAsyncContextManager
    from typing import Self

    from starlette.applications import Starlette

    from orbit.server.handoff import Waiter
    from toxiproxy import MySQLProxy

START_S = 60.0
"""The deadline for a process to start. It is generous, because a busy machine is slow, and no test checks the speed."""
STOP_S = 15.0
PATIENT = LaneTimes(statement_s=130, commit_s=99, row_lock_s=120)
"""For transactions that a test holds up with a lock or a proxy. They wait until the test lets them go on."""


@dataclass(frozen=True, slots=True)
class Node:
    """A node in this process: its URL and its parts."""

    base_url: str
    platform: Platform
    app: Starlette

    async def stop_sweeping(self) -> None:
        """End the sweeper, and with it the poller, which tells sessions what other nodes have done."""
        sweeping = self.app.state.sweeping
        sweeping.cancel()
        async with asyncio.timeout(STOP_S):
            await asyncio.wait({sweeping})

    async def until_waiting(self, kind: Hashable) -> Waiter[Any, Any]:
        """Wait until a session has found nothing, and offers itself to the transactions that create this kind of work.

        For a consumer, that is the id of its queue.
        """
        await until(lambda: self.platform.handoff.first(kind) is not None)
        waiter = self.platform.handoff.first(kind)
        assert waiter is not None
        return waiter


@asynccontextmanager
async def running_node(
    dsn: DSN, *, limits: Limits | None = None, lanes: int = 6, times: LaneTimes = DEFAULT_TIMES
) -> AsyncIterator[Node]:
    """Run a node with a real socket on a free port of 127.0.0.1 until the context ends."""
    platform = Platform(pool=LanePool(dsn, lanes, times, name="test"), wake=Wake(), limits=limits or Limits())
    app = create_app(platform)
    url: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    node = server(app, platform.limits, url.set_result)
    serving = asyncio.create_task(node.serve(sockets=[listener("127.0.0.1", 0)]), name="test-node")
    try:
        async with asyncio.timeout(START_S):
            await asyncio.wait((asyncio.ensure_future(url), serving), return_when=asyncio.FIRST_COMPLETED)
        assert url.done(), "the node did not start"
        yield Node(url.result(), platform, app)
    finally:
        platform.draining.set()
        node.should_exit = True
        await serving
        await platform.pool.close()


def patient_node(dsn: DSN, **limits: Any) -> AbstractAsyncContextManager[Node]:
    """Run a node whose transactions can be held up for as long as a test needs."""
    return running_node(dsn, limits=replace(Limits(transaction_s=150), **limits), times=PATIENT)


@contextmanager
def refusing_database(password: str) -> Iterator[DSN]:
    """A DSN whose port refuses connections. The port is reserved, so that nobody else can listen there."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield DSN.parse(f"mysql://nobody:{password}@127.0.0.1:{reserved.getsockname()[1]}/none", source="test")


@asynccontextmanager
async def unswept_node(
    dsn: DSN, proxy: MySQLProxy, *, rest_s: float = 0.2, times: LaneTimes = DEFAULT_TIMES
) -> AsyncIterator[Node]:
    """Run a node without a sweeper behind a proxy.

    Nothing tells its sessions about pending deliveries, so they look by themselves every `rest_s` seconds.
    """
    through = dsn.with_host("127.0.0.1", proxy.port)
    async with running_node(through, limits=Limits(node_rest_s=rest_s), times=times) as node:
        await node.stop_sweeping()
        yield node


@asynccontextmanager
async def resting_node(dsn: DSN) -> AsyncIterator[Node]:
    """Run a node whose waiting sessions only learn what it commits itself, and so are always ready for a hand-off."""
    async with running_node(dsn, limits=Limits(node_poll_s=3_600, node_rest_s=3_600)) as node:
        await node.stop_sweeping()
        yield node


@pytest.fixture(scope="module")
async def node(platform_dsn: DSN) -> AsyncIterator[Node]:
    """A node in this process for one test file. A test that would disturb it must run its own node."""
    async with running_node(platform_dsn) as running:
        yield running


async def fresh_credentials(dsn: DSN, **given: Any) -> dict[str, Any]:
    """Bootstrap a credential with all permissions, for names that no other test uses."""
    names: dict[str, Any] = {
        "application": new_id(),
        "namespace": new_id(),
        "environment": "test",
        "queue": "work",
        "event_access": True,
        "worker_access": True,
        "queue_access": True,
        "task_access": True,
        "schedule_access": True,
    }
    return await asyncio.to_thread(bootstrap, dsn, **(names | given))


@pytest.fixture
async def credentials(platform_dsn: DSN) -> dict[str, Any]:
    """The content of a credentials file for this test only."""
    return await fresh_credentials(platform_dsn)


@cache
def _trusted() -> ssl.SSLContext:
    """Loading the certificates for each client would take longer than most tests."""
    return httpx.create_ssl_context(trust_env=False)


class Api:
    """The HTTP interface for one credential, with plain httpx. It returns every response unchanged."""

    def __init__(self, base_url: str, credentials: dict[str, Any]) -> None:
        self.queue_id: str = credentials["queue_id"]
        self.http = httpx.AsyncClient(
            base_url=base_url,
            headers={"Authorization": f"Bearer {credentials['token']}"},
            trust_env=False,
            verify=_trusted(),
            timeout=30,
            limits=httpx.Limits(max_connections=64),
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.http.aclose()

    def task(self, **given: Any) -> dict[str, Any]:
        """A task with only the required members, and `given`."""
        return {
            "queue_id": self.queue_id,
            "handler": "text.normalize",
            "handler_version": "v1",
            "payload_version": "v1",
            "payload": {"text": "  a  "},
        } | given

    async def submit(self, key: str | None = None, **given: Any) -> httpx.Response:
        """POST /v1/tasks, with a new key unless one is given."""
        return await self.http.post("/v1/tasks", json=self.task(**given), headers=_keyed(key))

    async def submit_raw(self, content: bytes, key: str | None = None) -> httpx.Response:
        """POST /v1/tasks with these bytes as JSON."""
        headers = {**_keyed(key), "Content-Type": "application/json"}
        return await self.http.post("/v1/tasks", content=content, headers=headers)

    async def submit_many(self, *tasks: tuple[str, Any]) -> list[dict[str, Any]]:
        """POST /v1/tasks/batch/submit for these keys and tasks. Return the verdicts."""
        entries = [{"operation_key": key, "task": task} for key, task in tasks]
        answer = await self.http.post("/v1/tasks/batch/submit", json={"tasks": entries})
        assert answer.status_code == 200, answer.text
        verdicts: list[dict[str, Any]] = answer.json()["verdicts"]
        return verdicts

    async def cancel(self, task_id: str) -> httpx.Response:
        """POST /v1/tasks/{task_id}/cancel."""
        return await self.http.post(f"/v1/tasks/{task_id}/cancel", json={})

    async def subscribe(self, key: str | None = None, **given: Any) -> httpx.Response:
        """POST /v1/subscriptions for task.cancelled, or as given."""
        content = {"queue_id": self.queue_id, "event_types": [EventType.CANCELLED.value]} | given
        return await self.http.post("/v1/subscriptions", json=content, headers=_keyed(key))


def _keyed(key: str | None) -> dict[str, str]:
    return {"Idempotency-Key": new_id() if key is None else key}


@pytest.fixture
async def api(node: Node, credentials: dict[str, Any]) -> AsyncIterator[Api]:
    """The HTTP interface of this test's node, with this test's credential."""
    async with Api(node.base_url, credentials) as client:
        yield client


class NodeProcess:
    """A real `orbit serve`. `start` returns when it listens. The end of the context kills the process if it still
    runs."""

    def __init__(
        self,
        dsn: DSN,
        *,
        lanes: int = 4,
        options: Sequence[str] = (),
        program: Sequence[str] | None = None,
    ) -> None:
        """`options` are additional options of `orbit serve`. `program` is what Python runs from nothing, for a node
        with other limits."""
        self._dsn = dsn
        self._program = program
        self._options = ("--lanes", str(lanes), *options)
        self._process: asyncio.subprocess.Process | None = None
        self._log: asyncio.Task[None] | None = None
        self._report: ProcessReport
        self.base_url = ""
        self.log: list[str] = []
        """The lines that it wrote to stderr."""

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._process is None:
            return
        self._report.close()
        if self._process.returncode is None:
            await self.kill()

    @property
    def pid(self) -> int:
        """The process's id."""
        assert self._process is not None
        return self._process.pid

    async def start(self) -> None:
        """Start it and wait until it listens. After a restart, it has the same port as before."""
        if self._process is not None:
            self._report.close()
        listen = self.base_url.removeprefix("http://") or "127.0.0.1:0"
        arguments = ("serve", "--listen", listen, *self._options)
        environ = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        environ |= {"ORBIT_MYSQL_DSN": self._dsn.render(), "ORBIT_PAGE_TOKEN": PASSWORD}
        if self._program is None:
            self._process = await python("cmd/orbit", *arguments, env=environ)
        else:
            self._process = await asyncio.create_subprocess_exec(
                *(sys.executable, *self._program, *arguments),
                env={**environ, "PYTHONPATH": str(ROOT)},
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
            )
        self._report = report_on("orbit serve", self._process)
        self._log = asyncio.create_task(self._collect(self._process), name="node-log")
        assert self._process.stdout is not None
        try:
            async with asyncio.timeout(START_S):
                line = (await self._process.stdout.readline()).decode()
            assert line.startswith("orbit_listening="), f"the node did not start: {self.log}"
        except BaseException:
            # The context was not entered, so nobody else would end the process.
            await self.kill()
            raise
        self.base_url = line.removeprefix("orbit_listening=").strip()

    async def stop(self) -> int:
        """Send SIGTERM, wait for the end, and return the exit code."""
        return await self.end(signal.SIGTERM)

    async def kill(self) -> int:
        """Send SIGKILL, wait for the end, and return the exit code."""
        return await self.end(signal.SIGKILL)

    def send(self, which: signal.Signals) -> None:
        """Send a signal and do not wait."""
        assert self._process is not None
        self._process.send_signal(which)

    async def end(self, which: signal.Signals) -> int:
        """Send a signal and wait for the end. Return the exit code; it is negative if the signal ended the process."""
        assert self._process is not None
        assert self._log is not None
        with suppress(ProcessLookupError):
            self._process.send_signal(which)
        async with asyncio.timeout(STOP_S):
            code = await self._process.wait()
            await self._log
        self._report.close()
        return code

    async def _collect(self, process: asyncio.subprocess.Process) -> None:
        assert process.stderr is not None
        async for line in process.stderr:
            self.log.append(line.decode())
            self._report.lines.append(line.decode().rstrip("\n"))

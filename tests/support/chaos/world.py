"""Everything that a run has: two platform nodes and three receivers, each behind a proxy, and a MySQL for each side."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from orbit.protocol.http.tasks import EventType
from orbit.protocol.json.values import Secret
from orbit.protocol.limits import Limits
from orbit.sandbox import PLATFORM_PRIVILEGES, MySQLServer, mysql_server
from orbit.sdk import RESULT_EVENT_TYPES, Credentials, OrbitClient
from orbit.server.records.migrate import migrate
from receiver.core.setup.install import init
from tests.support.chaos import shop
from tests.support.chaos.history import Hit, Told
from tests.support.chaos.release import Release
from tests.support.chaos.vices import MOST_MB
from tests.support.chaos.work import CALLS_VARIABLE
from tests.support.checkout import ROOT
from tests.support.database.servers import receiver_accounts
from tests.support.platform.clients import subscribe
from tests.support.platform.nodes import NodeProcess, fresh_credentials
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables
from toxiproxy import FrameRelay, MySQLProxy

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
    from typing import Self

    from orbit.mysql.dsn import DSN
    from orbit.sandbox.mysql.server import Control

NODES: Final = 2
RECEIVERS: Final = 3
START_S: Final = 300.0
RESTART_S: Final = 1.0
"""What a service manager waits before it starts a process again."""
TASK_LEASE_S: Final = 6.0
# Leases of a few seconds, so that what is lost comes back soon.
NODE: Final = f"""
from dataclasses import replace
from orbit.cli import main
from orbit.protocol.limits import Limits
from orbit.server.run import cli
cli.Limits = lambda **given: replace(Limits(**given), task_lease_s={TASK_LEASE_S}, session_s=12.0, delivery_lease_s=8.0)
main.main()
"""
IMPATIENT: Final = Limits(task_lease_s=TASK_LEASE_S, control_s=3.0, heartbeat_s=1.0)
LINGER_S: Final = 12.0
"""After a fault between a worker and its tasks' rows, a connection can be of no use for as long as a session lasts."""
COMMANDS: Final = {"app": ("work",), "processes": ("work", "--processes", "--max-memory-per-child", f"{MOST_MB}M")}
"""For each kind of handler that is not run by `receiver consume`."""


class Member:
    """A receiver that is started again whenever it ends, as a service manager does."""

    def __init__(
        self, command: Sequence[str], variables: Mapping[str, str], *, own_group: bool = False, root: Path = ROOT
    ) -> None:
        self._command = command
        self.root = root
        """The folder with its code."""
        self.runs_tasks = command[0] == "work"
        self._own_group = own_group
        self.started = message("working" if self.runs_tasks else "consuming")
        """Matches the line that ends a start. Before it, a process may give up because a server is away."""
        self._variables = variables
        self._stopping = False
        self._task: asyncio.Task[None] | None = None
        self.process: ReceiverProcess | None = None
        self.runs: list[tuple[ReceiverProcess, int]] = []
        """The earlier processes with their exit codes."""
        self.busy = asyncio.Lock()
        self.may_start = asyncio.Event()
        self.may_start.set()

    async def run(self) -> None:
        """Keep it running until `stop`."""
        while not self._stopping:
            await self.may_start.wait()
            async with ReceiverProcess(
                *self._command, variables=self._variables, own_group=self._own_group, root=self.root
            ) as process:
                self.process = process
                code, _ = await process.ended(float("inf"))
                self.runs.append((process, code))
            await asyncio.sleep(RESTART_S)

    async def consuming(self) -> ReceiverProcess:
        """Wait until a process consumes, and return it."""
        return await self._having(self.started)

    async def storing(self) -> ReceiverProcess:
        """Wait until a process has stored an event, and return it."""
        return await self._having(lambda line: line["message"] in {"event applied", "event duplicate"})

    async def _having(self, wanted: Callable[[dict[str, Any]], bool]) -> ReceiverProcess:
        async with asyncio.timeout(START_S):
            while True:
                process = self.process
                current = process is not None and all(process is not ended for ended, _ in self.runs)
                if process is not None and current and any(map(wanted, process.log)):
                    return process
                await asyncio.sleep(0.05)

    async def ended(self, process: ReceiverProcess) -> int:
        """Wait until this process has ended. Return its exit code."""
        async with asyncio.timeout(START_S):
            while True:
                for one, code in self.runs:
                    if one is process:
                        return code
                await asyncio.sleep(0.02)

    def stop(self) -> None:
        """Do not start it again."""
        self._stopping = True

    def processes(self) -> list[ReceiverProcess]:
        """All that it has started."""
        processes = [one for one, _ in self.runs]
        if self.process is not None and self.process not in processes:
            processes.append(self.process)
        return processes

    def log(self) -> list[dict[str, Any]]:
        """The lines of all its processes."""
        return [line for process in self.processes() for line in process.log]


Server = Callable[[], AbstractContextManager[MySQLServer]]


class World:
    """An asynchronous context manager. The end of the context ends every process.

    With `beside`, only the first node, the first receiver and the tables are today's, and the rest has the code of that
    release. The last receiver connects to the first node, because an old one must work with a new node.
    """

    def __init__(
        self, folder: Path, handler: str = "orm", server: Server | None = None, beside: str | None = None
    ) -> None:
        self.release = None if beside is None else Release(beside, folder)
        self._start_server = server or partial(mysql_server, os.environ, own=True)
        self._handler = handler
        self._folder = folder
        self.command = COMMANDS.get(handler, ("consume",))
        self.calls_file = folder / "calls.log"
        self._stack = AsyncExitStack()
        self.nodes: list[NodeProcess] = []
        self.relays: list[FrameRelay] = []
        self.members: list[Member] = []
        self.proxies: dict[str, list[MySQLProxy]] = {"platform": [], "receiver": []}
        """One for each node and each receiver, in front of the MySQL of its side."""
        self.taken_back: Counter[str] = Counter()
        self.orders_taken_back: set[int] = set()
        self.hostages: list[str] = []
        """The ids of the tasks that faults have submitted."""
        self._hits: list[tuple[frozenset[int], float, float]] = []
        self.killed_at: dict[int, float] = {}
        self.busy = {name: asyncio.Lock() for name in ("node 0", "node 1", "platform", "receiver")}

    async def __aenter__(self) -> Self:
        async with self._stack:
            await self._open()
            self._stack = self._stack.pop_all()
        return self

    async def __aexit__(self, *error: Any) -> None:
        await self._stack.__aexit__(*error)

    async def _server(self) -> MySQLServer:
        stack = ExitStack()
        server = await asyncio.to_thread(lambda: stack.enter_context(self._start_server()))
        self._stack.push_async_callback(asyncio.to_thread, stack.close)
        return server

    async def _through(self, side: str, dsn: DSN) -> DSN:
        """Start another proxy, and return the DSN that uses it."""
        proxy = await self._stack.enter_async_context(MySQLProxy(*dsn.hosts[0]))
        self.proxies[side].append(proxy)
        return dsn.with_host("127.0.0.1", proxy.port)

    async def _open(self) -> None:
        platform_server, receiver_server = await asyncio.gather(self._server(), self._server())
        self.servers = {"platform": platform_server, "receiver": receiver_server}

        database = await asyncio.to_thread(platform_server.create_database, "platform")
        self.platform_dsn = database.admin
        account = await asyncio.to_thread(platform_server.create_account, database, PLATFORM_PRIVILEGES)
        await asyncio.to_thread(migrate, account)
        content = await fresh_credentials(account)
        self.queue_id: str = content["queue_id"]
        self.credentials = Credentials(queue_id=self.queue_id, token=Secret(content["token"]))
        for number in range(NODES):
            program = f"import sys; sys.path.insert(0, {str(self._root_of(number))!r}){NODE}"
            through = await self._through("platform", account)
            node = await self._stack.enter_async_context(NodeProcess(through, program=("-c", program)))
            address = urlsplit(node.base_url)
            relay = FrameRelay(str(address.hostname), int(address.port or 0))
            self.nodes.append(node)
            self.relays.append(await self._stack.enter_async_context(relay))
        async with OrbitClient(self.nodes[0].base_url, self.credentials) as client:
            types = [one for one in EventType if one.value in RESULT_EVENT_TYPES]
            self.subscription_id = await subscribe(client, event_types=types, attempt_budget=100)

        database = await asyncio.to_thread(receiver_server.create_database, "receiver")
        accounts = await asyncio.to_thread(receiver_accounts, receiver_server, database)
        await init(accounts.init)
        self.receiver_dsn = accounts.admin
        await asyncio.to_thread(shop.create_tables, self.receiver_dsn)
        for number in range(RECEIVERS):
            variables = receiver_variables(
                self._folder,
                url=self.relays[number % NODES].url,
                credentials=content,
                dsn=await self._through("receiver", accounts.run),
                subscription_id=self.subscription_id,
            )
            variables |= {"RECEIVER_AUTO_REPLAY": "1", CALLS_VARIABLE: str(self.calls_file)}
            variables |= shop.HANDLERS[self._handler]
            self._keep_running(Member(self.command, variables, root=self._root_of(number)))
        for member in self.members:
            await member.consuming()

    def _root_of(self, number: int) -> Path:
        """The folder with the code for a node or a receiver."""
        return self.release.root if self.release is not None and number > 0 else ROOT

    def _keep_running(self, member: Member) -> None:
        running = asyncio.create_task(member.run(), name=f"receiver-{len(self.members)}")
        self.members.append(member)
        self._stack.push_async_callback(_end, running)

    def control(self, side: str) -> Control:
        """The control of the MySQL server of the platform or the receivers."""
        control = self.servers[side].control
        assert control is not None
        return control

    def members_of(self, node: int) -> range:
        """The numbers of the members that connect to this node."""
        return range(node, RECEIVERS, NODES)

    def member_numbers(self) -> dict[int, int]:
        """The number of the member of each receiver, by process id."""
        return {one.pid: number for number, member in enumerate(self.members) for one in member.processes()}

    @contextmanager
    def hitting(self, members: Iterable[int] = range(RECEIVERS), *, lingers: bool = False) -> Iterator[None]:
        """Note that the workers of these members can lose their leases meanwhile."""
        began_at = time.time()
        try:
            yield
        finally:
            self._hits.append((frozenset(members), began_at, time.time() + lingers * LINGER_S))

    def kill(self, process: ReceiverProcess, which: signal.Signals = signal.SIGKILL) -> None:
        """Send a signal that ends a receiver, and note the time of a SIGKILL in `killed_at`."""
        if which is signal.SIGKILL:
            self.killed_at[process.pid] = time.time()
        process.send(which)

    def hits(self) -> list[Hit]:
        """What `hitting` has noted."""
        numbers = self.member_numbers()
        return [Hit(frozenset(pid for pid in numbers if numbers[pid] in hit), *times) for hit, *times in self._hits]

    def save_logs(self) -> None:
        """Write all logs into the folder."""
        for number, node in enumerate(self.nodes):
            (self._folder / f"node-{number}.log").write_text("".join(node.log))
        for number, member in enumerate(self.members):
            lines = "".join(json.dumps(line, ensure_ascii=False) + "\n" for line in member.log())
            (self._folder / f"receiver-{number}.log").write_text(lines)

    def told(self) -> list[Told]:
        """What the receivers logged about events."""
        return [
            Told(line["message"], line["event_id"])
            for member in self.members
            for line in member.log()
            if "event_id" in line
        ]


async def _end(task: asyncio.Task[None]) -> None:
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task

"""Floods against a real `orbit serve`: its memory is bounded, who is refused reads why, and others are served."""

from __future__ import annotations

import asyncio
import json
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import urlsplit

import pytest

from orbit.protocol.events.frames import SUBPROTOCOL
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.server.run.connections import AHEAD_MOST
from tests.support.platform.nodes import Api, NodeProcess
from tests.support.processes.resources import MIB, bounded, files
from tests.support.processes.waiting import until
from tests.support.wire.flood import FEW, flood

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.dsn import DSN

WAIT_S = 20.0


def node(files: str = "", **limits: float) -> tuple[str, str]:
    """A program that is `orbit serve` with other limits, and with a limit of open files."""
    given = ", ".join(f"{name}={value}" for name, value in limits.items())
    text = f"""
import resource
from functools import partial
from orbit.cli import main
from orbit.protocol.limits import Limits
from orbit.server.run import cli
if {files!r}:
    resource.setrlimit(resource.RLIMIT_NOFILE, ({files or 0}, {files or 0}))
cli.Limits = partial(Limits, {given})
main.main()
"""
    return "-c", text


class Others:
    """Other clients, each with a new connection. `served` counts them."""

    def __init__(self, base_url: str, credentials: dict[str, Any]) -> None:
        self._arguments = base_url, credentials
        self.served = 0

    async def ask(self) -> None:
        async with Api(*self._arguments) as api:
            answer = await api.submit()
        assert answer.status_code == 201, answer.text
        self.served += 1

    @asynccontextmanager
    async def all_the_time(self) -> AsyncIterator[None]:
        """Ask again and again until the context ends. Every request must be answered."""

        async def ask() -> None:
            while True:
                await self.ask()

        asking = asyncio.create_task(ask(), name="others")
        try:
            yield
        finally:
            if not asking.done():
                await self.ask()
            asking.cancel()
            await asyncio.wait((asking,))
            if not asking.cancelled():
                asking.result()


def address(process: NodeProcess) -> tuple[str, int]:
    parts = urlsplit(process.base_url)
    assert parts.hostname is not None
    assert parts.port is not None
    return parts.hostname, parts.port


class Session:
    """A WebSocket as bytes. It reads nothing by itself."""

    def __init__(self, link: socket.socket) -> None:
        self._link = link

    @classmethod
    @asynccontextmanager
    async def open(cls, process: NodeProcess, token: str) -> AsyncIterator[Session]:
        with socket.socket() as link:
            link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, FEW)
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            link.settimeout(WAIT_S)
            await asyncio.to_thread(link.connect, address(process))
            link.sendall(upgrade(token))
            head = b""
            while not head.endswith(b"\r\n\r\n"):
                head += await asyncio.to_thread(link.recv, 1)
            assert head.startswith(b"HTTP/1.1 101 "), head
            yield cls(link)

    async def send(self, data: bytes, *, piece: int | None = None) -> None:
        """Send, in pieces if a size is given, until the node has ended the connection."""

        def sending() -> None:
            with suppress(OSError):
                for start in range(0, len(data), piece or len(data)):
                    self._link.sendall(data[start : start + (piece or len(data))])

        await asyncio.to_thread(sending)

    def leave(self) -> None:
        """End the connection at once, also for a thread that is sending."""
        self._link.shutdown(socket.SHUT_RDWR)

    async def frames(self, count: int) -> list[tuple[int, bytes]]:
        """Read frames of the node: opcode and content."""

        def exactly(size: int) -> bytes:
            data = b""
            while len(data) < size:
                more = self._link.recv(size - len(data))
                assert more, "the node has ended the connection"
                data += more
            return data

        def one() -> tuple[int, bytes]:
            opcode, size = exactly(2)
            if size > 125:
                size = int.from_bytes(exactly(2 if size == 126 else 8), "big")
            return opcode & 15, exactly(size)

        return [await asyncio.to_thread(one) for _ in range(count)]


TEXT, CLOSE, PING = 1, 8, 9


def frame(opcode: int, content: bytes) -> bytes:
    """A client's frame. Its mask is zero, so the content can be read."""
    first, size = opcode | 128, len(content)
    if size < 126:
        return bytes((first, 128 | size)) + bytes(4) + content
    if size < 65_536:
        return bytes((first, 254)) + size.to_bytes(2, "big") + bytes(4) + content
    return bytes((first, 255)) + size.to_bytes(8, "big") + bytes(4) + content


def said(name: str, body: dict[str, Any], **members: str) -> bytes:
    """The JSON of a message."""
    return json.dumps({"protocol_version": "1", "type": name, "message_id": new_id(), "body": body} | members).encode()


def upgrade(token: str) -> bytes:
    """The head of a request for a WebSocket of a consumer."""
    lines = (
        "GET /v1/events HTTP/1.1",
        "Connection: Upgrade",
        "Upgrade: websocket",
        "Sec-WebSocket-Version: 13",
        "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
        f"Sec-WebSocket-Protocol: {SUBPROTOCOL}",
        f"Authorization: Bearer {token}",
    )
    return "\r\n".join((*lines, "", "")).encode()


@pytest.fixture(scope="module")
async def process(platform_dsn: DSN) -> AsyncIterator[NodeProcess]:
    """A node with the usual limits."""
    async with NodeProcess(platform_dsn) as running:
        yield running


@pytest.fixture(scope="module")
async def impatient(platform_dsn: DSN) -> AsyncIterator[NodeProcess]:
    """A node that soon ends the connections of clients that do not read. The kernel keeps this time limit."""
    async with NodeProcess(platform_dsn, program=node(unread_s=1)) as running:
        yield running


@pytest.fixture
async def session(process: NodeProcess, credentials: dict[str, Any]) -> AsyncIterator[tuple[Session, str]]:
    """A session of a consumer after its hello, and its id."""
    async with Api(process.base_url, credentials) as api:
        subscription_id = (await api.subscribe()).json()["subscription_id"]
    hello = said("consumer.hello", {"subscription_id": subscription_id, "consumer_id": new_id()})
    async with Session.open(process, credentials["token"]) as opened:
        await opened.send(frame(TEXT, hello))
        ((_, welcome),) = await opened.frames(1)
        yield opened, json.loads(welcome)["session_id"]


@pytest.mark.long
async def test_a_frame_of_the_largest_size_may_come_byte_by_byte(
    process: NodeProcess, session: tuple[Session, str]
) -> None:
    connection, session_id = session
    request = said("consumer.capacity", {"sequence": "1", "capacity": 7}, session_id=session_id)
    async with bounded(process.pid, 8 * MIB):
        await connection.send(frame(TEXT, request.ljust(512 * 1024)), piece=1)
        answer = b""
        while not answer.startswith(b'{"'):  # on a slow machine, a ping comes first
            *_, (_, answer) = await connection.frames(1)
    assert json.loads(answer)["body"]["capacity"] == 7


@pytest.mark.long
async def test_a_session_that_does_not_wait_for_answers_reads_why_it_ends(
    process: NodeProcess, session: tuple[Session, str]
) -> None:
    connection, session_id = session
    request = said("consumer.capacity", {"sequence": "1", "capacity": 0}, message_id="%032x", session_id=session_id)
    requests = b"".join(frame(TEXT, request % number) for number in range(100_000))
    async with bounded(process.pid, 8 * MIB):
        sending = asyncio.create_task(connection.send(requests))
        answers = [(TEXT, b"")]
        while answers[-1][0] != CLOSE:
            answers += await connection.frames(1)
        connection.leave()
        await sending
    (_, last), (_, close) = answers[-2:]
    assert json.loads(last)["error"]["message"] == "too many requests in flight"
    assert int.from_bytes(close[:2], "big") == 1002


async def test_requests_that_are_sent_ahead_are_answered_in_order_up_to_a_limit(process: NodeProcess) -> None:
    reader, writer = await asyncio.open_connection(*address(process))
    writer.write(b"GET /livez HTTP/1.1\r\nHost: node\r\n\r\n" * 300)
    async with asyncio.timeout(WAIT_S):
        answers = (await reader.read()).split(b"HTTP/1.1 ")[1:]
    writer.close()
    await writer.wait_closed()
    assert [one[:3] for one in answers] == [b"200"] * (AHEAD_MOST + 1) + [b"503"]
    assert b"must not have more than 100 requests without an answer" in answers[-1]


@pytest.mark.long
async def test_subscriptions_asked_for_in_a_loop(process: NodeProcess, credentials: dict[str, Any]) -> None:
    """The first 64 are made, and all others are refused with a reason. Nobody else waits for their locks."""
    body = json.dumps({"queue_id": credentials["queue_id"], "event_types": ["task.failed"]})
    head = (
        f"POST /v1/subscriptions HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {credentials['token']}\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\nIdempotency-Key: "
    )
    others = Others(process.base_url, credentials)
    reader, writer = await asyncio.open_connection(*address(process))
    answers: Counter[tuple[str, str]] = Counter()
    async with bounded(process.pid, 8 * MIB), others.all_the_time():
        writer.write("".join(f"{head}{number}\r\n\r\n{body}" for number in range(AHEAD_MOST)).encode())
        for _ in range(AHEAD_MOST):
            answer = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
            _, _, size = answer.partition("content-length: ")
            content = json.loads(await reader.readexactly(int(size.split()[0])))
            answers[answer.split()[1], content.get("code", "")] += 1
    writer.close()
    await writer.wait_closed()
    assert answers == {("201", ""): 64, ("429", "RESOURCE_EXHAUSTED"): 36}
    assert others.served > 1


def endless_pings(token: str) -> bytes:
    return upgrade(token) + frame(PING, b"x" * 125) * 100_000


class Flood(NamedTuple):
    """So many connections send this before they are silent. All together may take `most` bytes of the node's memory.

    With `ends`, the node ends them soon after.
    """

    connections: int
    start: Callable[[str], bytes]
    most: int
    ends: bool = True


# The largest is last, because a process keeps some of the memory that it has had.
FLOODS: Final = {
    "of a session with endless pings": Flood(1, endless_pings, 4 * MIB),
    "with 100,000 requests each": Flood(20, lambda _: b"GET /livez HTTP/1.1\r\nHost: node\r\n\r\n" * 100_000, 32 * MIB),
    "of sessions without a hello": Flood(300, upgrade, 32 * MIB, ends=False),
    "that read no answers": Flood(200, lambda _: b"GET /openapi.json HTTP/1.1\r\nHost: node\r\n\r\n" * 40, 96 * MIB),
    "that say nothing": Flood(11_000, lambda _: b"", 128 * MIB, ends=False),
}


@pytest.mark.parametrize(
    "what", [pytest.param(what, marks=pytest.mark.lowest if "endless pings" in what else ()) for what in FLOODS]
)
@pytest.mark.long
async def test_connections(impatient: NodeProcess, credentials: dict[str, Any], what: str) -> None:
    chosen = FLOODS[what]
    others = Others(impatient.base_url, credentials)
    before = files(impatient.pid)
    async with (
        bounded(impatient.pid, chosen.most),
        others.all_the_time(),
        flood(address(impatient), chosen.connections, chosen.start(credentials["token"])),
    ):
        assert files(impatient.pid) <= Limits().connections + 100
        if chosen.ends:
            await until(lambda: files(impatient.pid) <= before + 5)
    assert others.served > 1


@pytest.mark.long
async def test_when_connections_are_used_up_idle_ones_make_room_and_busy_ones_do_not(
    platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    async with NodeProcess(platform_dsn, program=node(files="256", handshake_s=60)) as few:
        others = Others(few.base_url, credentials)
        async with flood(address(few), 1_000):
            for _ in range(10):
                await others.ask()
        await until(lambda: any("too many connections" in line for line in few.log))
        line = next(line for line in few.log if "too many connections" in line)
        assert json.loads(line)["most"] == 128

        async with flood(address(few), 200, upgrade(credentials["token"])), asyncio.timeout(WAIT_S):
            status = 200
            while status == 200:  # until all of them have sent their request
                async with Api(few.base_url, credentials) as api:
                    answer = await api.http.get("/v1/queues")
                status = answer.status_code
        assert (status, answer.json()["code"]) == (503, "UNAVAILABLE")
        assert answer.json()["message"] == "this node has too many connections; try again"

"""What a connection may send without a token, what it costs, and what it is told: raw bytes against real nodes."""

from __future__ import annotations

import asyncio
import json
import socket
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.limits import Limits
from orbit.server.run.connections import HttpConnection
from orbit.server.web.errors import REQUEST_ID
from tests.support.platform.nodes import Node, NodeProcess, running_node
from tests.support.processes.resources import memory
from tests.support.processes.waiting import until
from tests.support.timeouts import time_out

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.dsn import DSN

pytestmark = pytest.mark.lowest

WAIT_S = 20.0
HEAD_S, BODY_S = 111.0, 222.0
MIB = 1024 * 1024
LIVEZ = b"GET /livez HTTP/1.1\r\nHost: orbit\r\n"
"""The start of a head. `Host` is the first of its header lines."""
ENDLESS = {
    "a header line": (b"GET /livez HTTP/1.1\r\nX: ", b"x" * 16_384, 431),
    "header lines": (b"GET /livez HTTP/1.1\r\n", b"a: b\r\n" * 2_000, 431),
    "a target": (b"GET /", b"x" * 16_384, 414),
    "blank lines before a request": (b"", b"\r\n" * 8_000, 431),
    "the head of an upgrade": (
        b"GET /v1/events HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nX: ", b"x" * 16_384, 431,
    ),
    "a body that nobody wants": (
        b"POST /v1/tasks HTTP/1.1\r\nHost: orbit\r\nContent-Length: 99999999999\r\n\r\n", b"x" * 16_384, 401,
    ),
    "lines behind a body": (
        b"POST /v1/tasks HTTP/1.1\r\nHost: orbit\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nX: ", b"x" * 16_384, 401,
    ),
}  # fmt: skip


class Raw:
    """One TCP connection to a node, without streams: what has come can be read although sending has failed."""

    def __init__(self, link: socket.socket) -> None:
        self._link = link
        self._read = b""
        self.sent = 0

    async def send(self, data: bytes) -> None:
        """Send, and wait until the kernel has taken it."""
        async with asyncio.timeout(WAIT_S):
            await asyncio.get_running_loop().sock_sendall(self._link, data)
        self.sent += len(data)

    async def pour(self, piece: bytes, most: int) -> None:
        """Send the piece again and again, until the node has had enough or `most` bytes are out."""
        try:
            while self.sent < most:
                await self.send(piece)
        except ConnectionError:
            return

    async def answer(self) -> tuple[int, dict[str, str], Any]:
        """Read one answer: status, headers, JSON body."""
        while b"\r\n\r\n" not in self._read:
            assert await self._more(), self._read
        head, _, self._read = self._read.partition(b"\r\n\r\n")
        status, *lines = head.decode("latin-1").split("\r\n")
        headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
        length = int(headers["content-length"])
        while len(self._read) < length:
            assert await self._more(), self._read
        body, self._read = self._read[:length], self._read[length:]
        return int(status.split()[1]), headers, json.loads(body)

    async def closed(self) -> bool:
        """Wait until the node ends the connection; whether it did so without another byte."""
        try:
            while await self._more():
                pass
        except ConnectionError:
            pass
        return self._read == b""

    async def _more(self) -> bool:
        async with asyncio.timeout(WAIT_S):
            data = await asyncio.get_running_loop().sock_recv(self._link, 65_536)
        self._read += data
        return data != b""

    def leave(self) -> None:
        """End it."""
        self._link.close()


async def dial(base_url: str) -> Raw:
    """Connect with a small buffer, so that what was sent is what the node took."""
    host, port = base_url.removeprefix("http://").split(":")
    link = await asyncio.to_thread(socket.create_connection, (host, int(port)))
    link.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 32 * 1024)
    link.setblocking(False)
    return Raw(link)


@pytest.fixture
async def raw(node: Node) -> AsyncIterator[Raw]:
    connection = await dial(node.base_url)
    yield connection
    connection.leave()


@pytest.fixture
async def timed(platform_dsn: DSN) -> AsyncIterator[Node]:
    """A node whose time limits for heads and bodies only the test ends."""
    async with running_node(platform_dsn, limits=Limits(head_s=HEAD_S, read_idle_s=BODY_S)) as made:
        yield made


@pytest.mark.parametrize("what", ENDLESS)
async def test_what_never_ends_is_ended_before_a_mebibyte(raw: Raw, what: str) -> None:
    start, piece, status = ENDLESS[what]
    await raw.send(start)
    await raw.pour(piece, 64 * MIB)
    assert raw.sent < MIB
    # The answer is there although the client went on.
    assert (await raw.answer())[0] == status


@pytest.mark.long
async def test_fifty_that_never_end_cost_little(platform_dsn: DSN) -> None:
    async with NodeProcess(platform_dsn) as process:

        async def attack(what: str) -> None:
            start, piece, _ = ENDLESS[what]
            connection = await dial(process.base_url)
            await connection.send(start)
            await connection.pour(piece, 64 * MIB)
            connection.leave()

        for what in ENDLESS:
            await attack(what)
        before = memory(process.pid)
        await asyncio.gather(*(attack(what) for what in list(ENDLESS)[:5] * 10))
        assert memory(process.pid) - before < 16 * MIB


@pytest.mark.parametrize(
    ("head", "status"),
    [
        (b"X: " + b"x" * (60 * 1024), 200),
        (b"X: " + b"x" * (64 * 1024), 431),
        (b"\r\n".join([b"a: b"] * 99), 200),
        (b"\r\n".join([b"a: b"] * 100), 431),
    ],
    ids=["60 KiB", "64 KiB and more", "100 lines", "101 lines"],
)
async def test_the_limits_are_where_they_are_said_to_be(raw: Raw, head: bytes, status: int) -> None:
    await raw.send(LIVEZ + head + b"\r\n\r\n")
    assert (await raw.answer())[0] == status


@pytest.mark.long
async def test_the_limits_can_be_chosen(platform_dsn: DSN) -> None:
    options = ("--max-head-bytes", "8192", "--max-head-lines", "20")
    async with NodeProcess(platform_dsn, options=options) as process:
        for head, status in ((b"X: " + b"x" * 8192, 431), (b"\r\n".join([b"a: b"] * 20), 431), (b"a: b", 200)):
            connection = await dial(process.base_url)
            await connection.send(LIVEZ + head + b"\r\n\r\n")
            assert (await connection.answer())[0] == status
            connection.leave()


@pytest.mark.parametrize("before", [b"", LIVEZ + b"\r\n"], ids=["the first request", "a later one"])
async def test_a_head_that_stalls_is_told_so_and_ended(
    timed: Node, before: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    received, receive = bytearray(), HttpConnection.data_received

    def noting(self: HttpConnection, data: bytes) -> None:
        received.extend(data)
        receive(self, data)

    monkeypatch.setattr(HttpConnection, "data_received", noting)
    connection = await dial(timed.base_url)
    if before:
        await connection.send(before)
        assert (await connection.answer())[0] == 200
    await connection.send(b"GET /livez HTTP/1.1\r\nAccept")
    await until(lambda: received.endswith(b"Accept"))
    await time_out(HEAD_S)
    status, headers, body = await connection.answer()
    assert (status, body["code"]) == (408, "REQUEST_TIMEOUT")
    assert headers["connection"] == "close"
    assert await connection.closed()
    connection.leave()


async def test_who_says_nothing_is_told_nothing(timed: Node) -> None:
    connection = await dial(timed.base_url)
    await time_out(HEAD_S)
    assert await connection.closed()
    connection.leave()


async def test_a_body_that_stalls_is_told_so_and_ended(timed: Node, credentials: dict[str, Any]) -> None:
    connection = await dial(timed.base_url)
    head = (
        f"POST /v1/tasks HTTP/1.1\r\nHost: orbit\r\nAuthorization: Bearer {credentials['token']}\r\n"
        "Idempotency-Key: one\r\nContent-Type: application/json\r\nContent-Length: 100\r\n\r\n{"
    )
    await connection.send(head.encode())
    await time_out(BODY_S)
    status, _, body = await connection.answer()
    assert (status, body["code"]) == (408, "REQUEST_TIMEOUT")
    await time_out(HEAD_S)  # for so long, the node discards the rest of the body
    assert await connection.closed()
    connection.leave()


async def test_an_answer_is_never_taken_for_that_of_another_request(raw: Raw) -> None:
    """The first request is still being answered when the second proves to be no HTTP."""
    await raw.send(b"GET /readyz HTTP/1.1\r\nHost: orbit\r\n\r\nnonsense\r\n\r\n")
    assert await raw.closed()


async def test_what_is_no_http_gets_the_usual_error_body(raw: Raw) -> None:
    await raw.send(b"nonsense\r\n\r\n")
    status, headers, body = await raw.answer()
    assert (status, body["code"]) == (400, "INVALID_ARGUMENT")
    assert (headers["content-type"], headers[REQUEST_ID.lower()]) == ("application/json", body["request_id"])
    assert await raw.closed()


_UPGRADE: dict[str, str | None] = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
}
# Request line, what is different from an upgrade, status, code, and the headers that the status asks for.
REFUSED: list[tuple[str, dict[str, str | None], int, str, dict[str, str]]] = [
    ("GET /v1/worker", {}, 404, "NOT_FOUND", {}),
    ("GET /v1/events/", {}, 404, "NOT_FOUND", {}),
    ("GET /v1/queues", {}, 404, "NOT_FOUND", {}),
    ("GET /v1/events", {}, 401, "UNAUTHENTICATED", {"www-authenticate": "Bearer"}),
    ("GET /v1/events", {"Sec-WebSocket-Version": "12"}, 426, "UNSUPPORTED_PROTOCOL", {"sec-websocket-version": "13"}),
    ("GET /v1/events", {"Sec-WebSocket-Version": None}, 426, "UNSUPPORTED_PROTOCOL", {"sec-websocket-version": "13"}),
    ("GET /v1/events", {"Sec-WebSocket-Key": "short"}, 400, "INVALID_ARGUMENT", {}),
    ("GET /v1/workers", {"Sec-WebSocket-Key": None}, 400, "INVALID_ARGUMENT", {}),
    ("POST /v1/events", {}, 405, "METHOD_NOT_ALLOWED", {"allow": "GET"}),
    ("GET /v1/events", {"Upgrade": None}, 426, "UNSUPPORTED_PROTOCOL", {"upgrade": "websocket"}),
    (
        "GET /v1/workers",
        {"Connection": "close", "Upgrade": None},
        426,
        "UNSUPPORTED_PROTOCOL",
        {"upgrade": "websocket"},
    ),
    ("GET /v1/nothing", {"Upgrade": None}, 404, "NOT_FOUND", {}),
    ("GET /v1/deliveries/1/grant", {"Upgrade": None}, 405, "METHOD_NOT_ALLOWED", {"allow": "POST"}),
]


async def test_each_refusal_says_why_and_leaves_one_quiet_line_in_the_log(
    platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    token: dict[str, str | None] = {
        "Authorization": f"Bearer {credentials['token']}",
        "Sec-WebSocket-Protocol": "pulse.events.v2",
    }
    cases = [*REFUSED, ("GET /v1/events", token, 426, "UNSUPPORTED_PROTOCOL", {"upgrade": "websocket"})]
    async with NodeProcess(platform_dsn) as process:
        ids = []
        for line, changes, status, code, needed in cases:
            connection = await dial(process.base_url)
            headers = "".join(f"{name}: {value}\r\n" for name, value in (_UPGRADE | changes).items() if value)
            await connection.send(f"{line} HTTP/1.1\r\nHost: orbit\r\n{headers}\r\n".encode())
            found, given, body = await connection.answer()
            connection.leave()
            assert (found, body["code"], given["content-type"]) == (status, code, "application/json"), line
            assert given.items() >= needed.items(), line
            assert given[REQUEST_ID.lower()] == body["request_id"]
            ids.append(body["request_id"])
        assert await process.stop() == 0
    lines = [json.loads(line) for line in process.log]
    refused = [line for line in lines if line["message"] == "request refused"]
    assert [line["request_id"] for line in refused] == ids
    assert [(line["status"], line["code"]) for line in refused] == [(status, code) for _, _, status, code, _ in cases]
    assert {line["level"] for line in lines} == {"info"}
    assert len([line for line in lines if "WebSocket" in line["message"]]) == 0

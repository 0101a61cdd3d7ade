"""The server for monitoring: what it answers, and that no client can hold it up."""

from __future__ import annotations

import asyncio
import json
import socket
from contextlib import suppress
from http import HTTPStatus
from typing import TYPE_CHECKING

import pytest

from orbit.runtime import monitor
from orbit.runtime.address import Address, parse_address
from orbit.runtime.monitor import CannotListen, Page, alive, answering, health, monitoring
from tests.support.timeouts import time_limit_runs, time_out

if TYPE_CHECKING:
    from orbit.runtime.monitor import Pages

pytestmark = pytest.mark.lowest

ANY = Address("127.0.0.1", 0)
LONG_S = 30.0


async def broken() -> Page:
    raise RuntimeError("a defect")


PAGES: Pages = {"/livez": alive, "/broken": broken}


async def received(reader: asyncio.StreamReader) -> bytes:
    """Return everything until the server closes or resets the connection."""
    data = bytearray()
    with suppress(ConnectionError):
        async with asyncio.timeout(LONG_S):
            while part := await reader.read(1_000_000):
                data += part
    return bytes(data)


async def ask(address: Address, request: str) -> bytes:
    """Send a request and return the whole answer."""
    reader, writer = await asyncio.open_connection(*address)
    writer.write(request.encode())
    answer = await received(reader)
    writer.close()
    return answer


@pytest.mark.parametrize(
    ("request_line", "status", "body"),
    [
        ("GET /livez HTTP/1.1", 200, b'{"status":"ok"}\n'),
        ("GET /livez?verbose HTTP/1.1", 200, b'{"status":"ok"}\n'),
        ("GET /livez HTTP/1.0", 200, b'{"status":"ok"}\n'),
        ("HEAD /livez HTTP/1.1", 200, b""),
        ("POST /livez HTTP/1.1", 405, b"Method Not Allowed\n"),
        ("GET /other HTTP/1.1", 404, b"Not Found\n"),
        ("GET /broken HTTP/1.1", 500, b"Internal Server Error\n"),
        ("nonsense", 400, b"Bad Request\n"),
    ],
)
async def test_each_request_has_its_answer(request_line: str, status: int, body: bytes) -> None:
    async with monitoring(ANY, PAGES) as address:
        head, _, given = (await ask(address, f"{request_line}\r\nHost: any\r\n\r\n")).partition(b"\r\n\r\n")
    assert head.startswith(f"HTTP/1.1 {status} ".encode())
    assert given == body


@pytest.mark.parametrize(
    ("probe", "status"),
    [("GET /livez HTTP/1.0\r\n\r\n", 200), ("GET /livez HTTP/1.0\n\n", 200), ("GET /livez HTTP/1.1\r\n\r\n", 400)],
)
async def test_a_probe_without_a_host_needs_http_1_0(probe, status):
    async with monitoring(ANY, PAGES) as address:
        assert (await ask(address, probe)).startswith(f"HTTP/1.1 {status} ".encode())


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ("Host: localhost:80\r\n", 200),
        ("Host:\r\n localhost\r\n", 200),
        ("", 200),
        ("Host: localhost\r\nHost: other.example\r\n", 400),
    ],
)
async def test_a_request_has_at_most_one_host(headers, status):
    async with answering(ANY, lambda _: alive()) as address:
        assert (await ask(address, f"GET / HTTP/1.0\r\n{headers}\r\n")).startswith(f"HTTP/1.1 {status} ".encode())


@pytest.mark.parametrize(
    ("begin", "status"),
    [("\x16\x03\x01", 400), ("GET / HTTP/1.1\r\n" + "X: y\r\n" * 6000, 431)],
    ids=["TLS", "many lines"],
)
async def test_what_cannot_become_a_request_is_refused_before_its_end(begin, status):
    async with monitoring(ANY, PAGES) as address:
        assert (await ask(address, begin)).startswith(f"HTTP/1.1 {status} ".encode())


async def test_a_client_that_sends_too_much_or_nothing_is_dropped_and_others_are_served() -> None:
    async with monitoring(ANY, PAGES) as address:
        reader, writer = await asyncio.open_connection(*address)  # says nothing
        assert b" 431 " in await ask(address, "GET /livez HTTP/1.1\r\nX: " + "x" * 40_000)
        assert b"200 OK" in await ask(address, "GET /livez HTTP/1.0\r\n\r\n")
        await time_out(monitor.IDLE_S)
        assert await received(reader) == b""
        writer.close()


async def echo(request):
    return Page(HTTPStatus.OK, "application/json", json.dumps([request.query, request.form]).encode())


def post(body, length=None, kind="application/x-www-form-urlencoded"):
    return f"POST /?a=1 HTTP/1.0\r\nContent-Type: {kind}\r\nContent-Length: {length or len(body)}\r\n\r\n{body}"


async def test_a_form_is_only_read_where_it_is_wanted():
    long = "x" * (monitor.FORM_BYTES - len("name=%E5%8F%91+b&long="))
    async with answering(ANY, echo, takes_forms=True) as address:
        answer = await ask(address, post(f"name=%E5%8F%91+b&long={long}"))
        assert json.loads(answer.partition(b"\r\n\r\n")[2]) == [{"a": "1"}, {"name": "发 b", "long": long}]
        assert (await ask(address, "GET / HTTP/1.0\r\n\r\n")).endswith(b"[{}, null]")
    async with answering(ANY, echo) as address:
        assert (await ask(address, post("", length=10))).startswith(b"HTTP/1.1 405 ")


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (post("x" * (monitor.FORM_BYTES + 1)), 413),
        (post("x" * 4 * monitor.FORM_BYTES), 413),
        (post("", length="-1"), 400),
        (post("", length="9" * 5000), 400),
        (post("{}", kind="application/json"), 415),
        (post("a=1").replace("POST", "PUT"), 405),
    ],
    ids=["large", "still being sent", "negative", "endless", "JSON", "PUT"],
)
async def test_anything_but_a_small_form_is_refused(sent, status):
    async with answering(ANY, echo, takes_forms=True) as address:
        assert (await ask(address, sent)).startswith(f"HTTP/1.1 {status} ".encode())


async def test_a_slow_form_has_a_time_limit_and_keeps_nobody_out(monkeypatch):
    monkeypatch.setattr(monitor, "FORM_S", 123.0)
    monkeypatch.setattr(monitor, "CONNECTIONS", 1)
    async with answering(ANY, echo, takes_forms=True) as address:
        late, _ = await asyncio.gather(ask(address, post("a=", length=10)), time_out(monitor.FORM_S))
        assert late.startswith(b"HTTP/1.1 408 ")

        slow = asyncio.create_task(ask(address, post("a=", length=10)))
        await time_limit_runs(monitor.FORM_S)
        assert b"200 OK" in await ask(address, post("a=1"))
        assert await slow == b""


async def test_a_spare_connection_of_a_browser_gets_the_whole_time_for_its_answer(monkeypatch):
    monkeypatch.setattr(monitor, "EXCHANGE_S", 600.0)
    asked = asyncio.Event()

    async def endless():
        asked.set()
        await asyncio.Event().wait()

    async with asyncio.timeout(LONG_S), monitoring(ANY, {**PAGES, "/never": endless}) as address:
        reader, writer = await asyncio.open_connection(*address)
        never = asyncio.create_task(ask(address, "GET /never HTTP/1.0\r\n\r\n"))
        await asked.wait()
        await time_out(monitor.EXCHANGE_S)  # only one is running, so that of the spare connection has not begun
        assert await never == b""
        writer.write(b"GET /livez HTTP/1.0\r\n\r\n")
        assert b"200 OK" in await received(reader)
        writer.close()


async def test_a_client_that_does_not_read_is_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(monitor, "EXCHANGE_S", 600.0)
    monkeypatch.setattr(monitor, "CONNECTIONS", 1)
    taken = asyncio.Event()

    async def large() -> Page:
        taken.set()
        return Page(HTTPStatus.OK, "text/plain", b"x" * 50_000_000)

    async with monitoring(ANY, {**PAGES, "/large": large}) as address, asyncio.timeout(LONG_S):
        with socket.create_connection(address) as client:
            client.sendall(b"GET /large HTTP/1.0\r\n\r\n")
            await taken.wait()
            await time_out(monitor.EXCHANGE_S)
            assert b"200 OK" in await ask(address, "GET /livez HTTP/1.0\r\n\r\n")  # it needs the only place


async def test_a_new_connection_replaces_the_one_that_has_been_silent_longest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(monitor, "IDLE_S", 600.0)
    async with monitoring(ANY, PAGES) as address:
        silent = [await asyncio.open_connection(*address) for _ in range(monitor.CONNECTIONS + 3)]
        assert b"200 OK" in await ask(address, "GET /livez HTTP/1.0\r\n\r\n")
        for reader, _ in silent[:4]:
            assert await received(reader) == b""
    for _, writer in silent:
        writer.close()


async def test_a_connection_whose_request_is_being_answered_keeps_its_place(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(monitor, "CONNECTIONS", 1)
    taken, release = asyncio.Event(), asyncio.Event()

    async def slow() -> Page:
        taken.set()
        await release.wait()
        return await alive()

    async with monitoring(ANY, {**PAGES, "/slow": slow}) as address, asyncio.TaskGroup() as group:
        first = group.create_task(ask(address, "GET /slow HTTP/1.0\r\n\r\n"))
        await taken.wait()
        second = group.create_task(ask(address, "GET /livez HTTP/1.0\r\n\r\n"))
        await asyncio.wait({second}, timeout=0.1)
        assert not second.done()
        release.set()
    assert b"200 OK" in first.result()
    assert b"200 OK" in second.result()


async def test_no_client_delays_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(monitor, "IDLE_S", 600.0)
    async with asyncio.timeout(LONG_S), monitoring(ANY, PAGES) as address:
        reader, writer = await asyncio.open_connection(*address)
        # Connections are accepted in their order, so the silent one has its place after this.
        assert b"200 OK" in await ask(address, "GET /livez HTTP/1.0\r\n\r\n")
    assert await received(reader) == b""
    writer.close()


async def test_an_address_in_use_is_named() -> None:
    async with monitoring(ANY, PAGES) as address:
        with pytest.raises(CannotListen, match=rf"^cannot listen on {address}: Address already in use$"):
            await monitoring(address, PAGES).__aenter__()


@pytest.mark.parametrize(
    ("text", "address"),
    [("127.0.0.1:9464", ("127.0.0.1", 9464)), ("[::1]:0", ("::1", 0)), ("localhost:1", ("localhost", 1))],
)
def test_an_address_is_read_and_written(text: str, address: tuple[str, int]) -> None:
    assert parse_address(text) == address
    assert str(parse_address(text)) == text


@pytest.mark.parametrize("text", ["", "9464", ":9464", "127.0.0.1", "127.0.0.1:", "127.0.0.1:65536", "a:-1", "a:²"])
def test_an_incomplete_address_is_refused(text: str) -> None:
    # ":9464" means every interface to some programs, so it is not guessed.
    with pytest.raises(ValueError, match="HOST:PORT"):
        parse_address(text)


def test_one_problem_makes_it_not_ready() -> None:
    assert health({"database": None}).status == 200
    page = health({"database": None, "orbit": "not connected"})
    assert page.status == 503
    assert json.loads(page.body) == {
        "status": "not ready",
        "checks": {"database": "ok", "orbit": "not connected"},
    }


async def test_a_path_can_have_a_time_limit_of_its_own() -> None:
    async def endless(_: monitor.Request) -> Page:
        await asyncio.Event().wait()
        return await alive()

    async with asyncio.timeout(LONG_S), answering(ANY, endless, limits_s={"/slow": 600.0}) as address:
        slow = asyncio.create_task(ask(address, "GET /slow HTTP/1.0\r\n\r\n"))
        await time_out(600.0)
        assert await slow == b""

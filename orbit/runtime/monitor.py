"""A small HTTP server in the event loop of its process, for those who watch the process.

`monitoring` answers probes and Prometheus: `/metrics`, `/livez` and `/readyz`. There is no login: listen on a loopback
address, or in a network that only the monitoring can reach. `orbit.page` has pages for people, at an address of their
own.

It answers GET and HEAD, one request for each connection. Pages with buttons also take a POST with a small form. The
number of connections at a time and in each second, the size of a request, and the times for the request and for the
answer are limited. So a slow, broken or hostile client cannot disturb the process. Nor can silent connections keep out
probes: a new connection replaces the one that has waited longest without a whole request. There is no encryption.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, TypeAlias
from urllib.parse import parse_qsl, unquote

import h11
import msgspec

from orbit.network.handover import handing_over
from orbit.runtime.address import Address as Address  # noqa: PLC0414 - those who listen import it from here
from orbit.runtime.address import cannot_listen
from orbit.runtime.logs import get_logger

if TYPE_CHECKING:
    from typing import Never

CONNECTIONS: Final = 32
HEAD_BYTES: Final = 32 * 1024
"""A browser sends the cookies of all programs at `localhost`, whatever their port."""
FORM_BYTES: Final = 64 * 1024
"""Enough to select a whole page of tasks with the longest keys."""

IDLE_S: Final = 75.0
"""Until the request is complete. A browser opens spare connections, and can use them up to a minute later."""
EXCHANGE_S: Final = 5.0
"""From then on."""
FORM_S: Final = 5.0
"""For a form to follow its head. A browser sends both at once."""
PAUSE_S: Final = 0.01
"""After each connection. So many clients that ask again and again take only a small part of the event loop's time."""
AGAIN_S: Final = 0.1

_FORM_TYPE: Final = "application/x-www-form-urlencoded"

_log: Final = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Page:
    """An answer. `headers` are additional ones."""

    status: HTTPStatus
    content_type: str
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, repr=False)
class Request:
    """A request. Only a POST has a `form`.

    The names in `headers` are in lower case. If a name comes twice, its values are joined.
    """

    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    form: Mapping[str, str] | None = None


Answer: TypeAlias = Callable[[Request], Awaitable[Page]]
"""Answers all requests. If it needs longer than EXCHANGE_S, or its path's own limit, there is no answer."""

Pages: TypeAlias = Mapping[str, Callable[[], Awaitable[Page]]]
"""The pages by path. A page that needs longer than EXCHANGE_S is not answered."""


class CannotListen(Exception):
    """The address cannot be used. The message says why."""


def health(problems: Mapping[str, str | None]) -> Page:
    """Return the page for named checks, each with its problem or None: 200 if there are no problems, otherwise 503."""
    ready = not any(problems.values())
    checks = {name: problem or "ok" for name, problem in problems.items()}
    return Page(
        HTTPStatus.OK if ready else HTTPStatus.SERVICE_UNAVAILABLE,
        "application/json",
        msgspec.json.encode({"status": "ready" if ready else "not ready", "checks": checks}) + b"\n",
    )


async def alive(stalled: str | None = None) -> Page:
    """Return the page for `/livez`. That it answers shows that the event loop runs. `stalled` calls for a restart."""
    if stalled is not None:
        body = msgspec.json.encode({"status": "stalled", "reason": stalled}) + b"\n"
        return Page(HTTPStatus.SERVICE_UNAVAILABLE, "application/json", body)
    return Page(HTTPStatus.OK, "application/json", b'{"status":"ok"}\n')


@asynccontextmanager
async def monitoring(address: Address, pages: Pages) -> AsyncIterator[Address]:
    """Answer requests for these pages inside this context. Yields the address with its port. Raises CannotListen."""

    async def answer(request: Request) -> Page:
        return await pages[request.path]() if request.path in pages else plain(HTTPStatus.NOT_FOUND)

    async with answering(address, answer) as bound:
        _log.info("monitoring", address=str(bound))
        yield bound


@asynccontextmanager
async def answering(
    address: Address, answer: Answer, *, takes_forms: bool = False, limits_s: Mapping[str, float] | None = None
) -> AsyncIterator[Address]:
    """Answer all requests with `answer`, but a POST only with `takes_forms`.

    `limits_s` replaces EXCHANGE_S for some paths. Otherwise like `monitoring`, but nothing is logged.
    """
    listeners = await _listen(address)
    slots = _Slots()
    exchanges: set[asyncio.Task[None]] = set()

    def begin(connection: socket.socket) -> None:
        serving = _serve(connection, answer, slots, limits_s or {}, takes_forms=takes_forms)
        task = asyncio.create_task(serving, name="monitoring-exchange")
        exchanges.add(task)
        slots.idle(task)
        task.add_done_callback(end)

    def end(task: asyncio.Task[None]) -> None:
        exchanges.discard(task)
        slots.leave(task)

    accepting = [asyncio.create_task(_accept(listener, slots, begin), name="monitoring") for listener in listeners]
    try:
        yield Address(*listeners[0].getsockname()[:2])
    finally:
        for task in (*accepting, *exchanges):
            task.cancel()
        await asyncio.wait({*accepting, *exchanges})
        for listener in listeners:
            listener.close()


class _Slots:
    """The slots for connections. A connection is known by its task."""

    def __init__(self) -> None:
        self._free = asyncio.Semaphore(CONNECTIONS)
        # Without a complete request, or already answered; first the one that has waited longest.
        self._idle: dict[asyncio.Task[None], None] = {}

    async def take(self) -> None:
        """Take a slot, if necessary that of an idle connection. Wait if all others are busy. Safe to cancel."""
        if self._free.locked() and self._idle:
            oldest = next(iter(self._idle))
            del self._idle[oldest]
            oldest.cancel()
        await self._free.acquire()

    def idle(self, task: asyncio.Task[None]) -> None:
        """From now on, this connection may lose its slot."""
        self._idle[task] = None

    def busy(self, task: asyncio.Task[None]) -> None:
        """From now on, this connection keeps its slot until it is idle again."""
        self._idle.pop(task, None)

    def leave(self, task: asyncio.Task[None]) -> None:
        """Give the slot back."""
        self._idle.pop(task, None)
        self._free.release()


async def _listen(address: Address) -> list[socket.socket]:
    """Listen on each address of the host. Raises CannotListen."""
    listeners: list[socket.socket] = []
    try:
        found = await asyncio.get_running_loop().getaddrinfo(*address, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        for family, where in dict.fromkeys((family, where) for family, _, _, _, where in found):
            listeners.append(socket.create_server(where[:2], family=family))
            listeners[-1].setblocking(False)
    except UnicodeError:  # a host name with an empty or too long part
        raise CannotListen(cannot_listen(address, "this is not an address")) from None
    except OSError as error:
        for listener in listeners:
            listener.close()
        # Python repeats the address in its own text. Errors of the name lookup have negative numbers.
        reason = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror
        raise CannotListen(cannot_listen(address, reason)) from None
    return listeners


async def _accept(listener: socket.socket, slots: _Slots, begin: Callable[[socket.socket], None]) -> Never:
    """Accept connections, one after the other. Those that come too fast, or find no slot, wait in the kernel."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            connection, _ = await loop.sock_accept(listener)
        except OSError:  # the process has no files left, or the client has already gone
            await asyncio.sleep(AGAIN_S)
            continue
        try:
            await slots.take()
        except asyncio.CancelledError:
            connection.close()
            raise
        begin(connection)
        await asyncio.sleep(PAUSE_S)


async def _serve(
    connection: socket.socket, answer: Answer, slots: _Slots, limits_s: Mapping[str, float], *, takes_forms: bool
) -> None:
    """Answer one request, within the time limits."""
    try:
        with handing_over(connection):
            reader, writer = await asyncio.open_connection(sock=connection)
    except OSError:
        connection.close()
        return
    try:
        await _exchange(reader, writer, answer, slots, limits_s, takes_forms=takes_forms)
    except (OSError, EOFError, TimeoutError):
        pass  # the client's problem
    finally:
        # Does nothing after a complete exchange. Otherwise, the rest of an answer would wait for the client for ever.
        writer.transport.abort()


async def _exchange(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    answer: Answer,
    slots: _Slots,
    limits_s: Mapping[str, float],
    *,
    takes_forms: bool,
) -> None:
    task = asyncio.current_task()
    assert task is not None
    request: Request | None
    try:
        method, request = await _read_request(reader, takes_forms=takes_forms)
    except h11.RemoteProtocolError as error:
        method, request, refusal = "GET", None, HTTPStatus(error.error_status_hint)
    async with asyncio.timeout(EXCHANGE_S if request is None else limits_s.get(request.path, EXCHANGE_S)):
        if request is None:
            page = plain(refusal)
        else:
            slots.busy(task)
            page = await _page(method, request, answer)
        await _send(writer, page, with_body=method != "HEAD")
        slots.idle(task)
        # The client closes first. Closing here while it still sends would reset the connection before it can read.
        while await reader.read(HEAD_BYTES):  # noqa: ASYNC110 - slows down a client that never stops
            await asyncio.sleep(PAUSE_S)


async def _send(writer: asyncio.StreamWriter, page: Page, *, with_body: bool) -> None:
    headers = [
        ("Content-Type", page.content_type),
        ("Content-Length", str(len(page.body))),
        ("Cache-Control", "no-store"),
        ("Connection", "close"),
        *page.headers.items(),
    ]
    response = h11.Response(status_code=page.status, reason=page.status.phrase, headers=headers)
    writer.write(h11.Connection(h11.SERVER).send(response) + (page.body if with_body else b""))
    if writer.can_write_eof():
        writer.write_eof()
    await writer.drain()


async def _read_request(reader: asyncio.StreamReader, *, takes_forms: bool) -> tuple[str, Request]:
    """Return the method and the request. Raises h11.RemoteProtocolError to refuse it, and EOFError if there is none."""
    http = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES)
    async with asyncio.timeout(IDLE_S):
        head = await _next_event(http, reader)
    if head == h11.ConnectionClosed():
        raise EOFError
    assert isinstance(head, h11.Request)
    method, (path, _, query) = head.method.decode(), head.target.decode().partition("?")
    headers: dict[str, str] = {}
    for raw_name, raw_value in head.headers:
        name, value = raw_name.decode(), raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    form = await _read_form(http, reader, headers) if takes_forms and method == "POST" else None
    return method, Request(unquote(path), dict(parse_qsl(query)), headers, form)


async def _read_form(http: h11.Connection, reader: asyncio.StreamReader, headers: Mapping[str, str]) -> dict[str, str]:
    if headers.get("content-type", "").partition(";")[0].strip().lower() != _FORM_TYPE:
        raise h11.RemoteProtocolError("not a form", HTTPStatus.UNSUPPORTED_MEDIA_TYPE)
    body = bytearray()
    try:
        async with asyncio.timeout(FORM_S):
            while isinstance(part := await _next_event(http, reader), h11.Data):
                body += part.data
                if len(body) > FORM_BYTES:
                    raise h11.RemoteProtocolError("too large", HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
    except TimeoutError:
        raise h11.RemoteProtocolError("too slow", HTTPStatus.REQUEST_TIMEOUT) from None
    return dict(parse_qsl(body.decode(errors="replace")))


async def _next_event(http: h11.Connection, reader: asyncio.StreamReader) -> object:
    while (event := http.next_event()) is h11.NEED_DATA:
        http.receive_data(await reader.read(HEAD_BYTES))
    return event


async def _page(method: str, request: Request, answer: Answer) -> Page:
    if method not in {"GET", "HEAD"} and request.form is None:
        return plain(HTTPStatus.METHOD_NOT_ALLOWED)
    try:
        return await answer(request)
    except Exception:  # noqa: BLE001 - a defect in a page must not look like a dead process
        _log.exception("monitoring page failed", path=request.path)
        return plain(HTTPStatus.INTERNAL_SERVER_ERROR)


def plain(status: HTTPStatus, headers: Mapping[str, str] | None = None) -> Page:
    """Return a page that only names its status."""
    return Page(status, "text/plain; charset=utf-8", f"{status.phrase}\n".encode(), headers or {})

"""Limits for a connection before the application gets the request.

uvicorn's protocol classes have no limits for the size of a request's head or for the time that it takes. Their parser
keeps an incomplete header line in memory, so a client without a token could fill the memory. They also send their own
errors in plain text. The classes here are based on them, but have limits, and answer with Orbit's error body.
`places` limits the number of connections.

A refused client gets its answer even if it continues to send. Its data is discarded for a short time, because closing
the connection at once would reset it before the client can read the answer. The amount and the time are limited too.
"""

from __future__ import annotations

import logging
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final

from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.protocols.utils import ClientDisconnected
from uvicorn.protocols.websockets.websockets_sansio_impl import WebSocketsSansIOProtocol

from orbit.network.gathered import gathered
from orbit.protocol.errors import ApiError, ErrorCode
from orbit.server.web.errors import refuse

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Iterable

    from starlette.responses import Response
    from uvicorn._types import ASGISendEvent
    from uvicorn.protocols.http.httptools_impl import RequestResponseCycle

    from orbit.protocol.limits import Limits
    from orbit.server.run.places import ConnectionSlots

LINGER_S: Final = 2.0
LINGER_BYTES: Final = 256 * 1024

# uvicorn also logs refused requests and WebSockets, with URLs and without ids. `refuse` and the sockets already log
# them.
_LOGGER: Final = logging.getLogger("uvicorn.error.connection")
_LOGGER.setLevel(logging.ERROR)

AHEAD_MOST: Final = 100
"""How many requests of one connection may wait for the answer to an earlier one (RFC 9112, 9.3.2, pipelining)."""

_AHEAD: Final = ApiError(
    ErrorCode.UNAVAILABLE, f"a connection must not have more than {AHEAD_MOST} requests without an answer; try again"
)
_CROWDED: Final = ApiError(ErrorCode.UNAVAILABLE, "this node has too many connections; try again")
_MALFORMED: Final = ApiError(ErrorCode.INVALID_ARGUMENT, "this is not a valid HTTP request")
_VERSION: Final = "13"


class _Refused(Exception):
    """Stops the parser. `HttpConnection._refusal` has the reason."""


class HttpConnection(HttpToolsProtocol):
    """An HTTP connection with limits for the size and time of a request's head, and of a body that is not read.

    If the application reads the body, the application has its own limits.
    """

    def __init__(self, *arguments: Any, limits: Limits, slots: ConnectionSlots, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self.logger = _LOGGER
        self._limits = limits
        self._slots = slots
        self._in_body = False
        self._unread = 0
        """Bytes of an incomplete head, or of a body whose request was already answered."""
        self._deadline: asyncio.TimerHandle | None = None
        self._refusal = _MALFORMED
        self._refused = False
        self._deaf = False
        """Whether the last request of this connection is already waiting for its answer."""
        self.url = b""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # - as uvicorn has it
        """Start the time limit for the first head. A WebSocket gets this transport too."""
        super().connection_made(gathered(transport, self.loop))
        if self._slots.take(self.transport):
            self._expect(self._limits.head_s)
        else:
            self._refuse(_CROWDED)

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop the time limit."""
        self._slots.leave(self.transport)
        self._expect(None)
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Parse the data, within the limits."""
        if self._refused:
            self._unread += len(data)
            if self._unread > LINGER_BYTES:
                self.transport.abort()
            return
        self._unread += len(data)
        if not self._deaf:
            super().data_received(data)
        if self._deaf or self.transport.is_closing() or self.transport.get_protocol() is not self:
            return
        if self._answered and self._in_body:
            if self._unread > self._limits.request_body_bytes:
                self.transport.close()
        elif self._unread > self._limits.head_bytes:
            # Trailer lines after a chunked body have the same limit as a head.
            self._refuse(self._too_long())
        elif self._unread and self._deadline is None and not self._in_body:
            self._expect(self._limits.head_s)

    def on_message_begin(self) -> None:
        """Start to count the bytes of a new request."""
        super().on_message_begin()
        self._unread = max(self._unread, 1)

    def on_url(self, url: bytes) -> None:
        """Refuse a URL that is too long."""
        super().on_url(url)
        if len(self.url) > self._limits.head_bytes:
            self._stop(self._too_long())

    def on_header(self, name: bytes, value: bytes) -> None:
        """Refuse too many header lines."""
        super().on_header(name, value)
        if len(self.headers) > self._limits.head_lines:
            most = self._limits.head_lines
            self._stop(ApiError(ErrorCode.HEADERS_TOO_LARGE, f"a request must not have more than {most} header lines"))

    def on_headers_complete(self) -> None:
        """Check the size of the complete head, which may have arrived at once."""
        size = len(self.url) + sum(len(name) + len(value) + len(": \r\n") for name, value in self.headers)
        if size > self._limits.head_bytes:
            self._stop(self._too_long())
        self._in_body, self._unread = True, 0
        self._expect(None)
        self._slots.busy(self.transport)
        if len(self.pipeline) >= AHEAD_MOST:
            self._deaf = True
            # It gets its answer in its turn.
            self.app = refuse(_AHEAD, {"Connection": "close"})
        super().on_headers_complete()
        if self._deaf:
            raise _Refused

    def on_body(self, body: bytes) -> None:
        """Pass the body to the application."""
        super().on_body(body)
        if not self._answered:
            self._unread = 0

    def on_message_complete(self) -> None:
        """The request is complete. The next byte belongs to another one."""
        super().on_message_complete()
        self._in_body, self._unread = False, 0
        self._expect(None)

    def on_response_complete(self) -> None:
        """After the answer, wait a short time for the rest of a body that is not read."""
        super().on_response_complete()
        if self._answered:
            self._slots.idle(self.transport)
        if self._in_body and not self.transport.is_closing():
            self._expect(self._limits.head_s)

    def send_400_response(self, msg: str) -> None:
        """Answer a request that the parser or a limit has refused."""
        if not self._deaf:
            self._refuse(self._refusal)

    @property
    def _answered(self) -> bool:
        """Whether the newest request has been answered, or there was none."""
        cycle: RequestResponseCycle | None = self.cycle
        return cycle is None or cycle.response_complete

    def _too_long(self) -> ApiError:
        most = self._limits.head_bytes
        if len(self.url or b"") > most:
            return ApiError(ErrorCode.URI_TOO_LONG, f"the request's target must not exceed {most} bytes")
        return ApiError(ErrorCode.HEADERS_TOO_LARGE, f"the request's head must not exceed {most} bytes")

    def _stop(self, refusal: ApiError) -> None:
        self._refusal = refusal
        raise _Refused

    def _expect(self, within_s: float | None) -> None:
        """Start a new time limit, or stop it."""
        if self._deadline is not None:
            self._deadline.cancel()
        self._deadline = None if within_s is None else self.loop.call_later(within_s, self._late)

    def _late(self) -> None:
        self._deadline = None
        if self._refused:
            self.transport.abort()
        elif self._in_body or not self._unread:
            # The request was already answered, or the client never sent anything.
            self.transport.close()
        else:
            self._refuse(ApiError(ErrorCode.REQUEST_TIMEOUT, "the request's head did not arrive in time"))

    def _refuse(self, refusal: ApiError) -> None:
        if not self._answered and (self.pipeline or not self._in_body or self.cycle.response_started):
            # The client would take this answer for that of another request.
            self.transport.close()
            return
        self.transport.write(_written(refuse(refusal, {"Connection": "close"})))
        if not self._answered:
            # The application is still reading the body. It will see that the connection has ended.
            self.transport.close()
            return
        self._refused, self._unread = True, 0
        self.transport.write_eof()
        self._expect(LINGER_S)


class WebSocketConnection(WebSocketsSansIOProtocol):
    """A WebSocket connection. Refused handshakes get Orbit's error body."""

    def __init__(self, *arguments: Any, slots: ConnectionSlots, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self.logger = _LOGGER
        self._slots = slots

    def connection_lost(self, exc: Exception | None) -> None:
        """Give the slot back that the HTTP connection had taken, and wake up a waiting `send`."""
        self._slots.leave(self.transport)
        self.writable.set()
        super().connection_lost(exc)

    def pause_writing(self) -> None:
        """Make `send` wait while the client does not read. Before 0.52.1, uvicorn would buffer without limit."""
        self.writable.clear()

    def resume_writing(self) -> None:
        """Let `send` continue."""
        self.writable.set()

    def data_received(self, data: bytes) -> None:
        """Refuse a handshake that older versions of websockets cannot parse. They would leave the connection open."""
        super().data_received(data)
        if not self.handshake_initiated and self.conn.handshake_exc is not None and not self.transport.is_closing():
            status = HTTPStatus.BAD_REQUEST if data.startswith(b"GET ") else HTTPStatus.METHOD_NOT_ALLOWED
            self.transport.write(_written(_refused_handshake([_VERSION], status)))
            self.transport.close()

    def handle_ping(self) -> None:
        """Answer a ping, but not while the client does not read.

        Otherwise, the answers would fill the memory. RFC 6455, 5.5.3, allows to leave out older ones.
        """
        if self.writable.is_set():
            super().handle_ping()
        else:
            self.conn.data_to_send()

    def handle_connect(self, event: Any) -> None:
        """Refuse an invalid handshake (RFC 6455, 4.2), or pass it to the application."""
        status = self.conn.accept(event).status_code
        if status == HTTPStatus.SWITCHING_PROTOCOLS:
            super().handle_connect(event)
            return
        refused = _refused_handshake(event.headers.get_all("Sec-WebSocket-Version"), status)
        self._reject(refused.status_code, refused.headers.items(), bytes(refused.body))

    async def send(self, message: ASGISendEvent) -> None:
        """Send a message when the client has room for it. Raises ClientDisconnected if the connection is ending."""
        await self.writable.wait()
        if self.transport.is_closing():
            raise ClientDisconnected
        if message["type"] == "websocket.http.response.body":
            # Older versions of uvicorn would send Content-Length twice, and all would log an error after the refusal.
            assert self.initial_response is not None, "the head of an answer comes before its body"
            assert not message.get("more_body"), "an error body has one part"
            status, headers, _ = self.initial_response
            self._reject(status, headers, message["body"])
        else:
            await super().send(message)

    def _reject(self, status: int, headers: Iterable[tuple[str, str]], body: bytes) -> None:
        self.handshake_initiated = self.handshake_complete = self.close_sent = True
        response = self.conn.reject(status, body.decode())
        for name, value in headers:
            if name in response.headers:
                del response.headers[name]
            response.headers[name] = value
        self.conn.send_response(response)
        self.transport.write(b"".join(self.conn.data_to_send()))
        self.transport.close()


def _refused_handshake(versions: list[str], status: int) -> Response:
    if versions != [_VERSION]:
        refusal = ApiError(ErrorCode.UNSUPPORTED_PROTOCOL, f"the WebSocket version must be {_VERSION}")
        return refuse(refusal, {"Sec-WebSocket-Version": _VERSION})
    if status == HTTPStatus.UPGRADE_REQUIRED:
        return refuse(ApiError(ErrorCode.UNSUPPORTED_PROTOCOL, "Upgrade and Connection must ask for a WebSocket"))
    if status == HTTPStatus.METHOD_NOT_ALLOWED:
        return refuse(ApiError(ErrorCode.METHOD_NOT_ALLOWED, "a WebSocket is opened with GET"), {"Allow": "GET"})
    return refuse(
        ApiError(ErrorCode.INVALID_ARGUMENT, "this is not a valid WebSocket handshake"), {"Connection": "close"}
    )


def _written(response: Response) -> bytes:
    """Return a response as HTTP/1.1 bytes."""
    lines = [f"HTTP/1.1 {response.status_code} {HTTPStatus(response.status_code).phrase}".encode()]
    lines += [name + b": " + value for name, value in response.raw_headers]
    return b"\r\n".join([*lines, b"", bytes(response.body)])

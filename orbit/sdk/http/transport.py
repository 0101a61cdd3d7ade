"""Send HTTP requests to Orbit. Only this module imports httpx, so that it is easy to replace.

It does not follow redirects, use proxies or netrc, keep cookies, accept compression or retry. All times and sizes have
limits. The token is sent in a header, and appears in no URL, error or log.

httpx keeps its own transport. With aiohttp behind it, a connection lost after a request looks like one that never
existed, so a task could exist without its producer knowing.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Mapping
from contextlib import nullcontext
from functools import lru_cache, partial
from typing import Any, Final, TypeAlias, TypeVar

import httpx
import msgspec

from orbit.network.failure import Problem, explain
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.http import on_behalf
from orbit.protocol.http.tasks import to_json
from orbit.protocol.json import strict
from orbit.protocol.json.enums import decode_response
from orbit.protocol.json.values import Secret, parse_key
from orbit.protocol.limits import Limits
from orbit.protocol.trace import TraceContext
from orbit.sdk.errors import HTTPError, InvalidRequest, TransportError
from orbit.sdk.http.access import Access
from orbit.sdk.http.answer import ERROR_BODY_BYTES, Header, foreign, refusal
from orbit.sdk.http.endpoint import ADVICE
from orbit.sdk.http.pool import Pool

Transport: TypeAlias = httpx.AsyncBaseTransport
"""The type of httpx's transports. Tests pass `httpx.MockTransport` or `httpx.ASGITransport`."""

RESPONSE_BYTES: Final = 2 * 1024 * 1024
"""The maximum size of an answer. A task with the largest payload and result needs less than half of it."""

# All of them may stay open while idle. With a lower limit, busy connections would be closed and opened again.
CONNECTIONS: Final = 16
# Shorter than the keep-alive of the server and of usual proxies (at least 5 s), so that no request is sent on a
# connection that is being closed.
IDLE_S: Final = 4.0
USER_AGENT: Final = "orbit-sdk"
_UNAUTHORIZED: Final = 401

# These exceptions are raised before the first byte of a request is sent.
_NOTHING_SENT: Final = (
    httpx.ProxyError,
    httpx.UnsupportedProtocol,
    httpx.LocalProtocolError,
)

T = TypeVar("T")


class _NoHeaders(logging.Filter):
    """Drops httpcore's DEBUG records with headers, because they can contain cookies or credentials."""

    def filter(self, record: logging.LogRecord) -> bool:
        return "headers" not in str(record.msg)


_NO_HEADERS: Final = _NoHeaders()
for _name in ("httpcore.http11", "httpcore.http2", "httpcore.proxy"):
    logging.getLogger(_name).addFilter(_NO_HEADERS)


def check_operation_key(key: str) -> str:
    """Check an operation key: 1 to 128 visible ASCII characters. Raise InvalidRequest if it is invalid."""
    try:
        return parse_key(key, "operation_key")
    except InvalidValue as error:
        raise InvalidRequest(str(error)) from None


_url: Final = lru_cache(maxsize=64)(httpx.URL)
"""Reads a URL. Most calls have the same few."""


def _connection(tls: ssl.SSLContext | None) -> Transport:
    # httpx's client would add redirects, cookies and authentication, which the SDK does not want, and half again as
    # much CPU time for each call.
    return httpx.AsyncHTTPTransport(
        # For http URLs, use a context that trusts no certificate, because httpx always needs one.
        verify=tls if tls is not None else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
        trust_env=False,
    )


def to_application(application: Any) -> Transport:
    """Return a transport that calls an ASGI application in the caller's task, without a socket."""
    return httpx.ASGITransport(application)


class HTTP:
    """A pool of connections to one Orbit. Create it in the event loop that uses it."""

    def __init__(
        self, access: Access, *, limits: Limits, transport: Transport | None = None, on_behalf_of: str | None = None
    ) -> None:
        self._limits = limits
        self._access = access
        self._base_url = access.endpoint.base_url
        self._address = access.endpoint.address
        # Not a dict, because its repr would show the token, for example in a traceback with local variables.
        self._headers = httpx.Headers(
            {"Accept": "application/json", "Accept-Encoding": "identity", "User-Agent": USER_AGENT}
        )
        if on_behalf_of:
            self._headers[on_behalf.HEADER] = on_behalf.header_of(on_behalf_of)
        self._times = httpx.Timeout(
            connect=limits.handshake_s, read=limits.control_s, write=limits.control_s, pool=limits.control_s
        ).as_dict()
        self._given = transport
        self._pool = Pool(_connection, size=CONNECTIONS, wait_s=limits.control_s, idle_s=IDLE_S)
        self._closed = False

    async def call(
        self,
        method: str,
        path: str,
        response: type[T],
        *,
        query: Mapping[str, str] | None = None,
        body: msgspec.Struct | msgspec.Raw | None = None,
        operation_key: str | None = None,
        batch: bool = False,
        wait_s: float = 0,
        trace: TraceContext | None = None,
    ) -> T:
        """Send one request once, and return its answer. A `batch` may have a larger body. `trace` is sent as headers.

        `wait_s` is the time that Orbit may wait for something before it answers.

        Raise InvalidRequest if the body is too large, HTTPError if Orbit refuses, InvalidResponse for any other
        unsuccessful answer (including a redirect), and TransportError if there is no answer. The call takes at most
        `handshake_s` plus twice `control_s` of the limits, and `wait_s`. After a cancellation, the outcome is unknown,
        and no resources stay open.

        If Orbit refuses the token, and there is a new one, this sends the request once more.
        """
        content = None if body is None else to_json(body)
        max_bytes = self._limits.batch_body_bytes if batch else self._limits.request_body_bytes
        if content is not None and len(content) > max_bytes:
            raise InvalidRequest(f"body: is larger than {max_bytes} bytes")
        headers = self._headers.copy()
        if content is not None:
            headers["Content-Type"] = "application/json"
        if operation_key is not None:
            headers["Idempotency-Key"] = check_operation_key(operation_key)
        if trace is not None:
            headers.update(trace.to_members())
        self._access.look()
        token = self._access.credentials.token
        exchange = partial(self._exchange, method, path, query, content, headers, wait_s=wait_s)
        status, header, answer = await exchange(token=token)
        if status == _UNAUTHORIZED and self._access.replaces(token):
            status, header, answer = await exchange(token=self._access.credentials.token)
        if not 200 <= status <= 299:
            error = refusal(status, header, answer, outcome_unknown=True)
            if isinstance(error, HTTPError):
                error.operation_key = operation_key
            raise error
        try:
            strict.parse(answer, max_bytes=RESPONSE_BYTES, max_depth=self._limits.json_depth)
            return decode_response(answer, response)
        except InvalidJSON:
            reason = "it is not strict JSON"
        except msgspec.ValidationError:
            reason = "it does not have the expected members"
        raise foreign(status, header, reason)

    async def close(self) -> None:
        """Close all connections. Calls in progress fail. Closing twice does no harm."""
        self._closed = True
        await (self._given or self._pool).aclose()

    async def _exchange(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None,
        content: bytes | None,
        headers: httpx.Headers,
        *,
        token: Secret,
        wait_s: float,
    ) -> tuple[int, Header, bytes]:
        # httpx's exceptions contain the request, and with it the token. So the SDK's exception is raised outside of the
        # `except` block; with `from None`, it would still have the other one as its context.
        failure: TransportError
        if self._closed:
            raise RuntimeError("the client is closed")
        headers["Authorization"] = f"Bearer {token.reveal()}"
        try:
            async with asyncio.timeout(self._limits.handshake_s + 2 * self._limits.control_s + wait_s):
                request = httpx.Request(
                    method,
                    _url(self._base_url + path),
                    params=query,
                    headers=headers,
                    content=content,
                    extensions={"timeout": self._times | {"read": self._limits.control_s + wait_s}},
                )
                async with nullcontext(self._given) if self._given else self._pool.lend(self._access.tls) as transport:
                    answer = await transport.handle_async_request(request)
                    try:
                        return answer.status_code, answer.headers.get, await _read(answer)
                    finally:
                        await answer.aclose()
        except TimeoutError:
            failure = TransportError("no answer in time", outcome_unknown=True)
        except httpx.PoolTimeout:
            failure = TransportError("all connections are busy", outcome_unknown=False)
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            failure = TransportError(explain(error, self._address, ADVICE)[1], outcome_unknown=False)
        except _NOTHING_SENT as error:
            failure = TransportError(f"cannot send the request ({type(error).__name__})", outcome_unknown=False)
        except (httpx.HTTPError, httpx.StreamError, ssl.SSLError) as error:  # httpcore lets the last one through
            problem, reason = explain(error, self._address, ADVICE)
            # With TLS 1.3, a server refuses the client's certificate after the handshake, and has then read nothing.
            unread = problem is Problem.OWN_CERTIFICATE
            failure = TransportError(reason if unread else _no_answer(error), outcome_unknown=not unread)
        raise failure


def _no_answer(error: Exception) -> str:
    match error:
        case httpx.TimeoutException():
            return "no answer in time"
        case httpx.RemoteProtocolError():
            return "the other side closed the connection or does not use HTTP"
        case httpx.NetworkError():
            return "the connection was lost before the answer"
    return f"no answer ({type(error).__name__})"


async def _read(answer: httpx.Response) -> bytes:
    """Return the body. The body of an error may be truncated at a size that Orbit never sends."""
    success = answer.is_success
    if answer.headers.get("Content-Encoding", "identity") != "identity":
        # The client did not ask for compression, and a few bytes could expand to any size.
        if success:
            raise foreign(answer.status_code, answer.headers.get, "it is compressed")
        return b""
    limit = RESPONSE_BYTES if success else ERROR_BODY_BYTES
    body = bytearray()
    assert isinstance(answer.stream, httpx.AsyncByteStream)
    async for chunk in answer.stream:
        body += chunk
        if len(body) > limit:
            if success:
                raise foreign(answer.status_code, answer.headers.get, f"it is larger than {limit} bytes")
            return b""
    return bytes(body)

"""One WebSocket connection to Orbit. Only this module imports websockets.

It only uses text frames, without compression, proxies or redirects. All times and sizes have limits. It sends and
receives bytes; `conversation` interprets them.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
from typing import Final, Self
from urllib.parse import urlsplit

from websockets.asyncio.client import ClientConnection, connect
from websockets.datastructures import Headers
from websockets.exceptions import ConnectionClosed, InvalidMessage, InvalidStatus, WebSocketException
from websockets.typing import Subprotocol

from orbit.network.connect import connect as connect_tcp
from orbit.network.failure import explain
from orbit.network.gathered import gathered
from orbit.network.handover import handing_over
from orbit.protocol.json.values import Secret
from orbit.protocol.limits import Limits
from orbit.runtime import lease_clock
from orbit.runtime.lease_clock import LOOK_S
from orbit.sdk.errors import Disconnected, OrbitError, TransportError
from orbit.sdk.http.answer import Header, foreign, refusal
from orbit.sdk.http.endpoint import ADVICE, address_of
from orbit.sdk.http.transport import USER_AGENT

CLOSE_S: Final = 1.0
"""How long the closing handshake may take before the connection is aborted."""

FRAMES_BUFFERED: Final = 4
"""The maximum number of unread frames. Then the socket is not read any further, so that memory stays limited."""

WRITE_BUFFER_BYTES: Final = 64 * 1024
"""If more bytes than this are unsent, `send` waits."""

SUSPENDED: Final = "the machine was suspended"

UNSUPPORTED_DATA: Final = 1003
"""RFC 6455 section 7.4.1: this side does not accept the type of data."""

# At DEBUG level, the library logs all headers and frames, and with them tokens and secrets. This logger is outside of
# the hierarchy, so no configuration can enable it.
_SILENT: Final = logging.Logger("orbit.sdk.silent", level=logging.CRITICAL + 1)  # noqa: LOG001 - see above


class _Connect(connect):
    def process_redirect(self, exc: Exception) -> Exception | str:
        return exc


class Channel:
    """An open WebSocket. Only one task at a time may receive, but several may send."""

    def __init__(self, connection: ClientConnection, limits: Limits) -> None:
        self._connection = connection
        self._limits = limits
        # One timer for all messages: a timeout for each one would be a large part of its cost.
        self._receiving_since: float | None = None
        self._watch: asyncio.TimerHandle | None = None
        self._over = ""
        """Why this side has aborted the connection."""
        self._suspended_s = lease_clock.suspended_s()

    @classmethod
    async def dial(
        cls, url: str, token: Secret, subprotocol: str, *, limits: Limits, tls: ssl.SSLContext | None
    ) -> Self:
        """Connect and upgrade within `limits.handshake_s`, including name lookup, TCP, TLS and HTTP.

        Raise HTTPError if Orbit refuses the upgrade, InvalidResponse if something else answers, and
        TransportError if there is no connection. Safe to cancel: no connection stays open.
        """
        # The library's exceptions contain the token in their frames. So the SDK's exception is raised outside of the
        # `except` block.
        failure: OrbitError
        try:
            async with asyncio.timeout(limits.handshake_s):
                with handing_over(await connect_tcp(*_address(url))) as link:
                    connection = await _Connect(
                        url,
                        # With a socket of ours, the library uses no proxy of the environment.
                        sock=link,
                        subprotocols=[Subprotocol(subprotocol)],
                        compression=None,
                        additional_headers={"Authorization": f"Bearer {token.reveal()}"},
                        user_agent_header=USER_AGENT,
                        open_timeout=None,
                        # The protocol's heartbeat detects a dead connection sooner. The library still answers pings.
                        ping_interval=None,
                        close_timeout=CLOSE_S,
                        max_size=limits.frame_bytes,
                        max_queue=FRAMES_BUFFERED,
                        write_limit=WRITE_BUFFER_BYTES,
                        logger=_SILENT,
                        ssl=tls,
                    )
        except InvalidStatus as error:
            answer = error.response
            failure = refusal(answer.status_code, _header(answer.headers), bytes(answer.body), outcome_unknown=False)
        except (OSError, InvalidMessage) as error:  # InvalidMessage: the connection ended in the middle of the answer
            failure = TransportError(explain(error, address_of(url), ADVICE)[1], outcome_unknown=False)
        except WebSocketException as error:
            failure = _no_upgrade(type(error).__name__)
        else:
            if connection.subprotocol == subprotocol:
                connection.transport = gathered(connection.transport, asyncio.get_running_loop())
                return cls(connection, limits)
            await connection.close()
            failure = _no_upgrade("no subprotocol was selected")
        raise failure

    async def send(self, data: bytes) -> None:
        """Send one text message in UTF-8. Wait while too much data is unsent.

        Raise Disconnected, also after waiting for `limits.control_s`. If this is cancelled, the message may still be
        sent.
        """
        failure: Disconnected
        try:
            async with asyncio.timeout(self._limits.control_s):
                await self._connection.send(data, text=True)
        except TimeoutError:
            self.abort()
            failure = Disconnected("the other side does not read")
        except ConnectionClosed as error:
            failure = _closed(error)
        else:
            return
        raise failure

    async def receive(self) -> bytes:
        """Return the next text message. Safe to cancel: no message is lost.

        Raise Disconnected if the connection has ended, if nothing arrived for `limits.read_idle_s`, or after a binary
        message, for which it closes with 1003. The library itself closes with 1007 and 1009.
        """
        loop = asyncio.get_running_loop()
        self._receiving_since = lease_clock.now()
        if self._watch is None:
            self._watch = loop.call_later(min(self._limits.read_idle_s, LOOK_S), self._look)
        failure: Disconnected
        try:
            message = await self._connection.recv()
        except ConnectionClosed as error:
            failure = Disconnected(self._over) if self._over else _closed(error)
        else:
            if self._was_suspended():
                self.abort()
                failure = Disconnected(SUSPENDED)
            elif isinstance(message, str):
                return message.encode()
            else:
                await self.close(UNSUPPORTED_DATA)
                failure = Disconnected("received a binary message", UNSUPPORTED_DATA)
        finally:
            self._receiving_since = None
        raise failure

    def _look(self) -> None:
        """Abort the connection if `receive` has waited for too long, or if the machine was suspended."""
        self._watch = None
        if self._receiving_since is None:
            return  # the next `receive` starts the timer again
        if self._was_suspended():
            self._over = SUSPENDED
        elif (left_s := self._receiving_since + self._limits.read_idle_s - lease_clock.now()) > 0:
            self._watch = asyncio.get_running_loop().call_later(min(left_s, LOOK_S), self._look)
            return
        else:
            self._over = "nothing was received for too long"
        self.abort()

    def _was_suspended(self) -> bool:
        """Whether the machine was suspended since the connection was opened.

        Messages can then be of any age, and the other side has probably given up the connection.
        """
        return lease_clock.suspended_s() - self._suspended_s > self._limits.local_margin_s

    async def close(self, code: int = 1000) -> None:
        """Close with `code`, and abort the connection after `CLOSE_S` or when cancelled. Safe to repeat."""
        try:
            async with asyncio.timeout(CLOSE_S):
                await self._connection.close(code)
        except TimeoutError:
            pass
        finally:
            self.abort()

    def abort(self) -> None:
        """Abort the connection without a closing handshake. Safe to repeat."""
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None
        with contextlib.suppress(RuntimeError):  # uvloop raises this if the transport is already closed
            self._connection.transport.abort()


def _address(url: str) -> tuple[str, int]:
    parts = urlsplit(url)
    assert parts.hostname is not None, "checked by `Endpoint`"
    return parts.hostname, parts.port or (443 if parts.scheme == "wss" else 80)


def _header(headers: Headers) -> Header:
    return lambda name: next(iter(headers.get_all(name)), None)


def _no_upgrade(reason: str) -> OrbitError:
    return foreign(101, lambda _: None, reason, outcome_unknown=False)


def _closed(error: ConnectionClosed) -> Disconnected:
    """Return an exception that says who closed first. It does not contain the reason text from the other side."""
    if error.sent is not None and not error.rcvd_then_sent:
        return Disconnected("closed by this side", error.sent.code)
    if error.rcvd is not None:
        return Disconnected("closed by the other side", error.rcvd.code)
    return Disconnected("the connection was lost")

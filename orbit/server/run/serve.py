"""Run an ASGI application with uvicorn in this process.

uvicorn's signal handling is disabled, because it would end the process with the exit code of the signal. The caller
decides when to stop.
"""

from __future__ import annotations

import logging
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

import uvicorn

from orbit.protocol.limits import KIB
from orbit.server.run.connections import HttpConnection, WebSocketConnection
from orbit.server.run.places import ConnectionSlots, files_for

if TYPE_CHECKING:
    import asyncio

    from orbit.protocol.limits import Limits

GRACE_S: Final = 10
"""How long requests in progress may take to end when the server stops."""
IDLE_S: Final = 75
"""How long a connection without a request stays open. Many proxies use theirs again for 60 s. If the node closed one
earlier, the proxy would answer some requests with 502."""
UNSENT_BYTES: Final = 128 * KIB
"""How much the kernel keeps for a client that does not read. By default, it would be up to 4 MiB."""
_TCP_NOTSENT_LOWAT: Final = getattr(socket, "TCP_NOTSENT_LOWAT", 25 if sys.platform == "linux" else None)
"""The number in linux/tcp.h. A Python that was built with old headers, such as conda's, lacks the name."""


class _NoFrames(logging.Filter):
    """Drops the library's DEBUG records, because they contain headers and frames with tokens, secrets and payloads."""

    def filter(self, record: logging.LogRecord) -> bool:
        return record.levelno >= logging.INFO


# The filter is on the logger itself, so that it works with every log level.
_NO_FRAMES: Final = _NoFrames()
logging.getLogger("uvicorn.error").addFilter(_NO_FRAMES)


class Server(uvicorn.Server):
    """A uvicorn server that does not handle signals, and reports its URL when it is ready.

    Where the system has TCP_USER_TIMEOUT, a connection ends if the client does not take any data for `unread_s`.
    """

    def __init__(self, config: uvicorn.Config, listening: Callable[[str], None], unread_s: float) -> None:
        super().__init__(config)
        self._listening = listening
        self._unread_s = unread_s

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Do not capture any signals."""
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start, and report the URL."""
        user_timeout = getattr(socket, "TCP_USER_TIMEOUT", None)
        for server_socket in sockets or ():
            # Accepted sockets inherit these options.
            for option, value in ((user_timeout, int(self._unread_s * 1000)), (_TCP_NOTSENT_LOWAT, UNSENT_BYTES)):
                if option is not None:
                    with suppress(OSError):  # an emulated Linux has the name, but may refuse the option
                        server_socket.setsockopt(socket.IPPROTO_TCP, option, value)
        await super().startup(sockets=sockets)
        if self.started:
            host, port = self.servers[0].sockets[0].getsockname()[:2]
            self._listening(f"http://{f'[{host}]' if ':' in host else host}:{port}")


def listener(host: str, port: int) -> socket.socket:
    """Create a listening socket. Port 0 means any free port. Raises OSError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    bound = socket.create_server((host, port), family=family)
    # Accepted sockets inherit this option. asyncio does not set it here, because create_server does not name the
    # protocol. uvicorn writes head and body separately, and without this option the body waits about 40 ms for the
    # client's delayed TCP ACK on Linux.
    bound.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return bound


def server(app: Any, limits: Limits, listening: Callable[[str], None]) -> Server:
    """Create a server. It calls `listening` with its URL when it accepts connections.

    `await server.serve(sockets=[listener(…)])` runs it until `should_exit` is set. It then closes WebSockets with 1012,
    waits at most GRACE_S for requests, and stops the application.
    """
    slots = ConnectionSlots(files_for(limits.connections))
    config = uvicorn.Config(
        app,
        loop="none",
        # uvicorn creates one object for each connection, with its own arguments.
        http=cast("type[asyncio.Protocol]", partial(HttpConnection, limits=limits, slots=slots)),
        ws=cast("type[asyncio.Protocol]", partial(WebSocketConnection, slots=slots)),
        ws_max_size=limits.frame_bytes,
        ws_per_message_deflate=False,
        ws_ping_interval=20,
        ws_ping_timeout=20,
        lifespan="on",
        log_config=None,
        access_log=False,
        server_header=False,
        proxy_headers=False,
        timeout_keep_alive=IDLE_S,
        timeout_graceful_shutdown=GRACE_S,
    )
    return Server(config, listening, limits.unread_s)

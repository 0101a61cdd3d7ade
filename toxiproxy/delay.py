"""A proxy that makes a server seem distant. It does not interpret the traffic, so it needs little CPU time."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from typing import Self

_READ_BYTES: Final = 256 * 1024


class DelayProxy:
    """Delays all data from clients by `delay_s`, which can be changed at any time. Answers pass at once."""

    def __init__(self, host: str, port: int, *, delay_s: float = 0.0) -> None:
        self.delay_s = delay_s
        self._upstream = host, port
        self._links: set[asyncio.Task[None]] = set()
        self._listener: asyncio.Server

    @property
    def port(self) -> int:
        """The port on 127.0.0.1 to which clients connect."""
        return int(self._listener.sockets[0].getsockname()[1])

    async def __aenter__(self) -> Self:
        self._listener = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._listener.close()
        for link in self._links:
            link.cancel()
        await asyncio.gather(*self._links, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        link = asyncio.create_task(self._serve(reader, writer))
        self._links.add(link)
        link.add_done_callback(self._links.discard)

    async def _serve(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        """Forward until either side has closed. Cancelling it closes both, and drops the data that is on its way."""
        loop = asyncio.get_running_loop()
        with closing(to_client), suppress(OSError):
            to_server, _ = await loop.create_connection(lambda: _Answers(to_client), *self._upstream)
            held: deque[bytes] = deque()

            def deliver() -> None:
                # Each timer takes the oldest data, because timers overtake each other when the delay is shortened.
                data = held.popleft()
                if not to_server.is_closing():
                    to_server.write(data)

            with closing(to_server):
                while data := await from_client.read(_READ_BYTES):
                    held.append(data)
                    loop.call_later(self.delay_s, deliver)
                while held:  # noqa: ASYNC110 - the client's last data is due after one delay
                    await asyncio.sleep(self.delay_s)


class _Answers(asyncio.Protocol):
    """Passes a server's data, and the end of its connection, to the client."""

    def __init__(self, to_client: asyncio.StreamWriter) -> None:
        self._to_client = to_client

    def data_received(self, data: bytes) -> None:
        if not self._to_client.is_closing():
            self._to_client.write(data)

    def connection_lost(self, _error: Exception | None) -> None:
        self._to_client.close()

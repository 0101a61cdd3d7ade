"""The common part of the MySQL proxy and the WebSocket relay: listening, tasks, the journal, and the final check."""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
import struct
from abc import ABC, abstractmethod
from collections.abc import Callable
from types import TracebackType
from typing import Any, Final, Self

from toxiproxy.common.faults import Armed, Armory, Fault, UnfiredFault, UnrecognisedTraffic, Until
from toxiproxy.common.journal import Entry, Journal, Point

CHUNK: Final = 64 * 1024
_LINGER_ZERO: Final = struct.pack("ii", 1, 0)


class FaultProxy(ABC):
    """A TCP proxy on 127.0.0.1 with faults and a journal; an asynchronous context manager.

    It runs in the event loop that enters it, and reads all traffic in plain text. Leaving the context ends every
    connection. It then raises UnfiredFault if an armed fault did not fire, or UnrecognisedTraffic if the proxy could
    not interpret all traffic. If another exception is already being raised, it gets a note instead.
    """

    def __init__(
        self,
        upstream_host: str,
        upstream_port: int,
        *,
        on_entry: Callable[[Entry], None] | None = None,
        slice_bytes: int | None = None,
    ) -> None:
        """`on_entry` is called with each entry of the journal. With `slice_bytes`, data in both directions is sent in
        separate pieces of at most that size."""
        self.upstream = (upstream_host, upstream_port)
        self.journal = Journal(on_entry)
        self.armory = Armory()
        self.dark = False
        self.slice_bytes = slice_bytes
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._clients: set[Peer] = set()
        self._failures: list[BaseException] = []
        self._accepted = 0
        self._port = 0

    @property
    def port(self) -> int:
        """The port it listens on, on 127.0.0.1."""
        return self._port

    def arm(self, fault: Fault) -> Armed:
        """Arm a fault. This is possible before a client connects and at any time after."""
        return self.armory.arm(fault)

    def heal(self) -> None:
        """End a DarkLink for new connections. Connections that have lost bytes stay silent."""
        for client in self._clients:
            # Otherwise, it would depend on the event loop's order whether bytes that were sent into the dark arrive.
            client.sent_into_the_dark |= self.dark and client.has_unread()
        self.dark = False

    def require_fired(self) -> None:
        """Raise UnfiredFault if an armed fault has not fired, or UnrecognisedTraffic if traffic was not interpreted."""
        problem = self._problem()
        if problem is not None:
            raise problem

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0, limit=CHUNK)
        self._port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        problem = self._problem()
        await self._close()
        problem = self._failure() or problem
        if problem is None:
            return
        if error is None:
            raise problem
        error.add_note(f"and the fault proxy says: {problem}")

    async def _close(self) -> None:
        """Close the listener and every connection. Not safe to cancel: tasks could continue to run."""
        if self._server is not None:
            self._server.close()
        for task in self._tasks:
            task.cancel()
        while self._tasks:
            await asyncio.wait(self._tasks)
        if self._server is not None:
            await self._server.wait_closed()

    def _problem(self) -> Exception | None:
        unrecognised = self.journal.at(Point.UNRECOGNISED)
        if unrecognised:
            return UnrecognisedTraffic("; ".join(map(str, unrecognised)))
        unfired = self.armory.unfired()
        if unfired:
            names = ", ".join(f"{armed.fault.name} (matched {armed.seen} of {armed.fault.nth})" for armed in unfired)
            return UnfiredFault(f"armed faults that did not fire: {names}")
        return None

    def _failure(self) -> Exception | None:
        if not self._failures:
            return None
        problem = RuntimeError("the fault proxy itself failed")
        problem.__cause__ = self._failures[0]
        return problem

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._accepted += 1
        client = Peer(reader, writer, self.slice_bytes)
        task = asyncio.get_running_loop().create_task(self._serve(self._accepted, client))
        self._tasks.add(task)
        task.add_done_callback(self._served)

    def _served(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (failure := task.exception()) is not None:
            self._failures.append(failure)

    async def _serve(self, number: int, client: Peer) -> None:
        self._clients.add(client)
        try:
            await self.serve(number, client)
        finally:
            self._clients.discard(client)
            client.close()

    @abstractmethod
    async def serve(self, number: int, client: Peer) -> None:
        """Serve one accepted connection until it is over."""


class Peer:
    """One side of a connection. Its end and its failures are return values, not exceptions."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, slice_bytes: int | None = None
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._slice = slice_bytes
        self._has_finished = False
        self.was_reset = self.sent_into_the_dark = False

    def has_unread(self) -> bool:
        """Whether bytes or the end of the connection have arrived, and `read` would return at once."""
        reader: Any = self._reader
        if reader._buffer or reader.at_eof() or self._writer.is_closing():  # noqa: SLF001 - it has no public length
            return True
        poll = select.poll()
        poll.register(self._writer.get_extra_info("socket"), select.POLLIN)
        return bool(poll.poll(0))

    async def read(self) -> bytes:
        """Return the next bytes, or none if the peer closed or reset the connection. Safe to cancel."""
        try:
            return await self._reader.read(CHUNK)
        except OSError:
            self.was_reset = True
            return b""

    async def send(self, data: bytes) -> bool:
        """Send bytes; return False if either side has ended this direction.

        Then, or after a cancellation, a part may have been sent.
        """
        try:
            step = self._slice or max(len(data), 1)
            for start in range(0, len(data), step):
                # The task of the other direction can end this one during any await.
                if self._has_finished or self._writer.is_closing():
                    return False
                self._writer.write(data[start : start + step])
                await self._writer.drain()
                if self._slice:
                    # Let the peer's task run now, so that it reads this piece alone.
                    await asyncio.sleep(0)
        except OSError:
            return False
        return not self._writer.is_closing()

    def finish(self) -> None:
        """Close the sending direction (FIN). Data from the peer can still be read."""
        self._has_finished = True
        with contextlib.suppress(OSError):
            if not self._writer.is_closing() and self._writer.can_write_eof():
                self._writer.write_eof()

    def reset(self) -> None:
        """Break the connection with an RST."""
        with contextlib.suppress(OSError):
            self._writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_ZERO)
        self._writer.transport.abort()

    def close(self) -> None:
        """Close at once. Data that is not sent yet is lost."""
        self._writer.transport.abort()


async def connect(address: tuple[str, int], *, deadline: float, slice_bytes: int | None) -> Peer:
    """Connect to the upstream within `deadline` seconds. Raises OSError (TimeoutError is one)."""
    async with asyncio.timeout(deadline):
        reader, writer = await asyncio.open_connection(*address, limit=CHUNK)
    return Peer(reader, writer, slice_bytes)


async def released(until: Until) -> None:
    """Wait for the seconds, or for the event. Safe to cancel."""
    if isinstance(until, asyncio.Event):
        await until.wait()
    else:
        await asyncio.sleep(until)

"""One client connection of a fault proxy and its upstream connection, with a task for each direction."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from enum import Enum, auto
from typing import Final

from toxiproxy.common.base import FaultProxy, Peer, connect
from toxiproxy.common.errors import ProtocolViolation
from toxiproxy.common.faults import Armed, DarkLink, End, RefuseConnect, SilentConnect, Subject
from toxiproxy.common.journal import Entry, Point

_CONNECT_S: Final = 10.0


class Mode(Enum):
    """What a link still forwards."""

    RELAY = auto()
    GONE = auto()
    """The client's connection has ended. Data from the server is read and dropped."""
    DARK = auto()
    """No data is delivered, and no connection is closed."""


class Link(ABC):
    """The common part of all kinds of connections. A subclass reads both directions and knows the protocol."""

    def __init__(self, proxy: FaultProxy, number: int, client: Peer) -> None:
        self.proxy = proxy
        self.number = number
        self.client = client
        self.server: Peer
        self.mode = Mode.RELAY
        self.thread_id: int | None = None
        self._effects: list[Armed] = []

    async def run(self) -> None:
        """Serve the connection until both sides have ended. Cancelling it drops both sides and any held data."""
        try:
            if await self._accept():
                await self._pump()
        finally:
            self.settle()

    @abstractmethod
    async def from_client(self) -> None:
        """Forward data from the client until the client closes its direction."""

    @abstractmethod
    async def from_server(self) -> None:
        """Forward data from the server until the server closes its direction."""

    @abstractmethod
    def finish_server(self) -> None:
        """End the upstream connection as soon as no answer is outstanding."""

    async def _accept(self) -> bool:
        """Connect to the upstream; return whether the client's connection may continue."""
        armed = self.fire(Subject(Point.ACCEPTED))
        match armed.fault if armed is not None else None:
            case RefuseConnect():
                self.client.reset()
                return False
            case SilentConnect():
                self.mode = Mode.DARK
            case DarkLink():
                self.proxy.dark = True
        if self.is_dark():
            while await self.client.read():
                pass
            return False
        try:
            self.server = await connect(self.proxy.upstream, deadline=_CONNECT_S, slice_bytes=self.proxy.slice_bytes)
        except OSError:
            self.note(Point.UPSTREAM_REFUSED)
            self.client.reset()
            return False
        return True

    async def _pump(self) -> None:
        try:
            async with asyncio.TaskGroup() as pumps:
                pumps.create_task(self.from_client())
                pumps.create_task(self.from_server())
        except* ProtocolViolation as violations:
            # The rest cannot be interpreted, so the connection must end. Leaving the proxy's context then raises.
            self.note(Point.UNRECOGNISED, command=str(violations.exceptions[0]))
            self.client.reset()
        finally:
            self.server.close()

    def cut(self, end: End) -> None:
        """End the connection in the given way. The effect of the fault is then over."""
        self.end_client(end)
        self.settle()

    def end_client(self, end: End) -> None:
        """End the client's connection in the given way, and the upstream connection when no answer is outstanding."""
        if end is End.SILENCE:
            self.mode = Mode.DARK
            return
        self.mode = Mode.GONE
        if end is End.RST:
            self.client.reset()
        else:
            self.client.finish()
        self.finish_server()

    def is_dark(self) -> bool:
        """Whether the connection is silent because of a DarkLink. It then stays silent, even after `heal()`."""
        if self.proxy.dark or self.client.sent_into_the_dark:
            self.mode = Mode.DARK
        return self.mode is Mode.DARK

    def server_closed(self) -> None:
        """Record that the server closed its direction, and end the client's connection if it is still served."""
        self.note(Point.SERVER_CLOSED)
        if self.passes():
            self.mode = Mode.GONE
            if self.server.was_reset:
                self.client.reset()
            else:
                self.client.finish()

    def passes(self) -> bool:
        """Whether data is still delivered."""
        return not self.is_dark() and self.mode is Mode.RELAY

    def fire(
        self,
        subject: Subject,
        *,
        command: str | None = None,
        size: int = 0,
        errno: int | None = None,
        in_transaction: bool | None = None,
    ) -> Armed | None:
        """Record that the subject was reached, and return the fault that fires there, if any."""
        armed = self.proxy.armory.pick(subject)
        entry = self.note(
            subject.point,
            command=command,
            fired=armed.fault.name if armed is not None else None,
            size=size,
            errno=errno,
            in_transaction=in_transaction,
        )
        if armed is not None:
            self._effects.append(armed)
            armed.mark_fired(entry)
        return armed

    def settle(self) -> None:
        """Record that the effects of the faults that fired here are over."""
        for armed in self._effects:
            armed.mark_finished()
        self._effects.clear()

    def note(
        self,
        point: Point,
        *,
        command: str | None = None,
        fired: str | None = None,
        size: int = 0,
        errno: int | None = None,
        in_transaction: bool | None = None,
    ) -> Entry:
        """Add an entry to the journal."""
        return self.proxy.journal.write(
            self.number,
            point,
            thread_id=self.thread_id,
            command=command,
            fired=fired,
            size=size,
            errno=errno,
            in_transaction=in_transaction,
        )

"""Limit the open connections of a node, so that nobody can use up its memory or its files.

Anybody can open connections, also without a token. If there is no slot for a new connection, it gets the slot of the
one that has waited longest without sending a complete request. So a flood of idle connections only displaces itself.
Only if all connections are in use, a new one is refused.
"""

from __future__ import annotations

import resource
import time
from typing import TYPE_CHECKING, Final

from orbit.runtime.logs import get_logger

if TYPE_CHECKING:
    import asyncio

REFUSED_MOST: Final = 64
"""How many refused connections may stay open for a moment, so that the clients can read why."""
OTHER_FILES: Final = 1_200
"""Files for everything else: up to 1,000 connections to the database, refused connections, logs and listeners."""
SAY_AGAIN_S: Final = 10.0

_log: Final = get_logger(__name__)


def files_for(connections: int) -> int:
    """Allow this process as many open files as it needs for `connections`, if the system lets it.

    Return how many connections are possible.
    """
    files, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = connections + OTHER_FILES
    if files != resource.RLIM_INFINITY and files < wanted:
        files = wanted if most == resource.RLIM_INFINITY else min(wanted, most)
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, most))
        except (ValueError, OSError):  # macOS has a further limit, below the hard one
            files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files == resource.RLIM_INFINITY:
        return connections
    # With very few files, share them.
    return min(connections, max(files - OTHER_FILES, files // 2))


class ConnectionSlots:
    """The slots for connections. A connection is known by its transport, also after an upgrade to WebSocket."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._taken: set[asyncio.Transport] = set()
        # Those without a complete request, first the one that has waited longest.
        self._idle: dict[asyncio.Transport, None] = {}
        self._refused: dict[asyncio.Transport, None] = {}
        self._displaced = 0
        self._say_at = 0.0

    def take(self, connection: asyncio.Transport) -> bool:
        """Take a slot for a new connection, which is idle at first. Return False if all others are in use."""
        if len(self._taken) >= self._most:
            self._say()
            if not self._idle:
                if len(self._refused) >= REFUSED_MOST:
                    self._abort(next(iter(self._refused)))
                self._refused[connection] = None
                return False
            self._abort(next(iter(self._idle)))
        self._taken.add(connection)
        self._idle[connection] = None
        return True

    def idle(self, connection: asyncio.Transport) -> None:
        """From now on, this connection waits for a request."""
        if connection in self._taken:
            self._idle.pop(connection, None)
            self._idle[connection] = None

    def busy(self, connection: asyncio.Transport) -> None:
        """This connection has sent a complete request, so it keeps its slot."""
        self._idle.pop(connection, None)

    def leave(self, connection: asyncio.Transport) -> None:
        """Give the slot back. Does nothing if this was already done."""
        self._taken.discard(connection)
        self._idle.pop(connection, None)
        self._refused.pop(connection, None)

    def _abort(self, connection: asyncio.Transport) -> None:
        self.leave(connection)
        connection.abort()

    def _say(self) -> None:
        """Log the flood, but not each of its connections."""
        self._displaced += 1
        if time.monotonic() >= self._say_at:
            _log.warning("too many connections", most=self._most, idle=len(self._idle), closed=self._displaced)
            self._displaced, self._say_at = 0, time.monotonic() + SAY_AGAIN_S

"""The child of an embedded Orbit asks its parent how to log in to MySQL, before each new connection."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress

import msgspec

from orbit.protocol.embedded import CurrentDSN


class ParentLogins:
    """The link for these questions. Any thread can use it."""

    def __init__(self, descriptor: int) -> None:
        self._link = socket.socket(fileno=descriptor)
        self._link.setblocking(True)
        self._lines = self._link.makefile("rb")
        self._turn = threading.Lock()

    def ask(self) -> str:
        """Return the DSN with its present password. This blocks until the parent answers. Raises ValueError."""
        with self._turn, suppress(OSError):
            self._link.sendall(b"\n")
            if (line := self._lines.readline()).endswith(b"\n"):
                return msgspec.json.decode(line, type=CurrentDSN).text
        raise ValueError("the node's parent has ended")

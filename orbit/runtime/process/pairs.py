"""Socket pairs between this project's processes. Each side waits for the other's end, so no fork may keep them open."""

from __future__ import annotations

import socket
from typing import Final
from weakref import WeakSet

PRIVATE: Final[WeakSet[socket.socket]] = WeakSet()


def private_pair() -> tuple[socket.socket, socket.socket]:
    """Return a pair that a worker's children do not inherit, unlike the pairs of the application."""
    pair = socket.socketpair()
    PRIVATE.update(pair)
    return pair

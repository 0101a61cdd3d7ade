"""Hand a connected socket over to the event loop, so that its descriptor is closed only once.

If `create_connection(sock=...)` is cancelled or fails, uvloop before 0.23 closes the descriptor, but leaves its number
in the socket object. When that is freed, it closes whatever has got the number since. No requirement of ours can rule
these versions out, because an application brings its own loop.
"""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def handing_over(link: socket.socket) -> Iterator[socket.socket]:
    """Use this around a call that passes `link` to the loop before it first waits."""
    try:
        yield link
    except (asyncio.CancelledError, OSError):
        disown(link)
        raise


def disown(link: socket.socket) -> None:
    """Leave a socket's descriptor to the loop that has got it. asyncio's own loop still needs the object for that."""
    if isinstance(asyncio.get_running_loop(), getattr(sys.modules.get("uvloop"), "Loop", ())):
        link.detach()

"""Tell a child process how to log in to MySQL, each time that it asks, because it has no Django to ask."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from orbit.protocol.embedded import CurrentDSN

if TYPE_CHECKING:
    import socket

    from orbit.mysql.dsn import DSN


def answer_logins(link: socket.socket, dsn: DSN) -> None:
    """Answer in a thread, which closes the link when the child has ended."""
    link.setblocking(True)
    threading.Thread(target=_answer, args=[link, dsn], name="receiver-node-logins", daemon=True).start()


def _answer(link: socket.socket, dsn: DSN) -> None:
    with suppress(OSError), link:
        while link.recv(1):
            link.sendall(msgspec.json.encode(CurrentDSN(dsn.now().render())) + b"\n")

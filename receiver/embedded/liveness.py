"""Find out whether an embedded node hangs, by the rule of `orbit.runtime.progress`."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final

from orbit.runtime.progress import MAX_TICKS, TICK_S

if TYPE_CHECKING:
    from collections.abc import Callable

_REQUEST: Final = b"GET /livez HTTP/1.0\r\n\r\n"
"""The node's event loop answers this without the database."""


def is_silent(address: tuple[str, int], give_up: Callable[[], bool]) -> bool:
    """Whether the node leaves a request unanswered for MAX_TICKS. Blocks, and returns False once `give_up` is true.

    All ticks wait for the same request, so a node that is merely slow passes.
    """
    with ExitStack() as stack:
        connection = None
        for _ in range(MAX_TICKS):
            try:
                if connection is None:  # connecting times out too if the listener's backlog is full
                    connection = stack.enter_context(socket.create_connection(address, TICK_S))
                    connection.sendall(_REQUEST)
                while connection.recv(1024):
                    pass
            except TimeoutError:
                if give_up():
                    return False
            except OSError:  # as when this process has no free descriptor, which says nothing about the node
                return False
            else:
                return False
    return True

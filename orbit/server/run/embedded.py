"""The child process of an embedded Orbit. It reads its parent's request, answers it, and ends with its parent."""

from __future__ import annotations

import signal
import socket
import sys
from concurrent.futures import Future
from contextlib import suppress
from typing import Final

import msgspec

from orbit.protocol.embedded import Answer, Failed, Request
from orbit.runtime.extras import MissingExtra, needing
from orbit.runtime.logs import configure_logging
from orbit.runtime.process.lifetime import FAILURE, SIGNALS, TimeLimit, exit_now, show_crashes
from orbit.runtime.process.native import start_thread

STOP_S: Final = 2.0
"""How long the process lives on without its parent. In this time, a node gives back the deliveries that it holds."""


def main() -> int:
    """Return the exit code."""
    # A supervisor may signal every process of its service. The parent needs its node until its own drain is over.
    for which in SIGNALS:
        signal.signal(which, signal.SIG_IGN)
    show_crashes()
    link = socket.socket(fileno=int(sys.argv[1]))
    link.setblocking(True)
    with link.makefile("rb") as lines:
        line = lines.readline()
    if not line:
        return FAILURE
    request: Request = msgspec.json.decode(line, type=Request)
    configure_logging(request.log_level)

    def answer(message: Answer) -> None:
        with suppress(OSError):  # the parent has ended
            link.sendall(msgspec.json.encode(message) + b"\n")

    parent_left = _watch(link)
    try:
        with needing("embedded"):
            from orbit.server.run.embedded_node import fulfil
    except MissingExtra as error:
        answer(Failed(f"an embedded Orbit {error}", wrong_setting=True))
        return FAILURE
    return fulfil(request, answer, parent_left)


def _watch(link: socket.socket) -> Future[None]:
    """Return a future for the end of the link. The process ends soon after that, whatever it is doing."""
    left: Future[None] = Future()
    left.set_running_or_notify_cancel()  # so that a waiter's cancellation does not reach it
    limit = TimeLimit(lambda: 0)

    def wait() -> None:
        with suppress(OSError):
            link.recv(1)
        limit.within(STOP_S)
        left.set_result(None)

    start_thread(wait)
    return left


if __name__ == "__main__":
    exit_now(main())

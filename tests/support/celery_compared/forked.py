"""Start a worker as a real process, but without its imports, which take most of the time of its start.

This is `tests.support.processes.forked` for a sender, which has threads and no event loop.
"""

import json
import os
import socket
import sys
from contextlib import contextmanager
from pathlib import Path

from orbit.sandbox.processes.child import STOP_DEADLINE_S, spawn
from tests.support.processes.forked_popen import ForkedPopen

_server = None


@contextmanager
def running_fork_server():
    """`fork` works until the context ends. The server then takes all forks with it, as it does if the sender dies."""
    global _server
    _server, far_end = socket.socketpair()
    with far_end:
        process = spawn([sys.executable, "-m", f"{__package__}.preloading"], stdin=far_end.fileno(), with_group=True)
    try:
        yield
    finally:
        _server.close()
        process.wait(STOP_DEADLINE_S)


def fork(arguments, environ, log):
    """Start `python ARGUMENTS`, which writes to the file `log`."""
    link, far_link = socket.socketpair()
    with link:
        with far_link, Path(os.devnull).open("rb") as nothing:
            socket.send_fds(_server, [b"."], [far_link.fileno(), nothing.fileno(), log.fileno(), log.fileno()])
        request = {"arguments": arguments, "env": environ, "cwd": str(Path.cwd())}
        link.sendall(json.dumps(request).encode() + b"\n")
        return ForkedPopen(arguments, link.makefile("rb", buffering=0))

"""Loopback ports for the sandbox's servers."""

from __future__ import annotations

import random
import socket
from pathlib import Path

_LOWEST = 10_000
_EPHEMERAL = Path("/proc/sys/net/ipv4/ip_local_port_range")
_TRIES = 200


def free_port() -> int:
    """Return a free TCP port on 127.0.0.1, outside the range for outgoing connections. Raises OSError if none is free.

    A port from the ephemeral range would not be safe for a server that is restarted. While the server is down, a client
    that tries to connect can get the same port as its own local port. It then connects to itself (simultaneous open,
    RFC 9293 section 3.5), and the server cannot use the port.
    """
    try:
        highest = int(_EPHEMERAL.read_text().split()[0]) - 1
    except OSError:
        highest = 32_767  # below the default ranges of Linux and macOS
    if highest <= _LOWEST:
        highest = 65_535
    chooser = random.SystemRandom()
    for _ in range(_TRIES):
        port = chooser.randint(_LOWEST, highest)
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        return port
    raise OSError(f"no free port between {_LOWEST} and {highest}")

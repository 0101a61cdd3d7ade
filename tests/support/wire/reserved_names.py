"""A plugin of pytest that makes the host names which RFC 2606 reserves unknown, without asking a name server.

Without a network, the system reports a temporary failure instead, and some name servers answer for every name. Other
names are resolved as usual, because MySQL or Docker may be on another machine. This does not reach a child process.
"""

from __future__ import annotations

import os
import socket
from typing import Any

import pytest

RESERVED = (".invalid", ".test", ".example")


def pytest_configure(config: pytest.Config) -> None:
    resolve = socket.getaddrinfo

    def getaddrinfo(host: str | bytes | None, *arguments: Any, **options: Any) -> Any:
        if host and os.fsdecode(host).endswith(RESERVED):
            return resolve(host, None, flags=socket.AI_NUMERICHOST)  # raises the system's own error for an unknown name
        return resolve(host, *arguments, **options)

    patch = pytest.MonkeyPatch()
    patch.setattr(socket, "getaddrinfo", getaddrinfo)
    config.add_cleanup(patch.undo)

"""seekdb as a server for tests. A relay on the loopback address leads to its Unix socket, for the fault proxies."""

from __future__ import annotations

import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from orbit.mysql.dsn import DSN
from orbit.sandbox import MySQLServer
from tests.support.database.seekdb_server import start_seekdb

_WAITING = "SELECT COUNT(DISTINCT session_id) AS waiting FROM oceanbase.__all_virtual_lock_wait_stat"
_RELAYS: dict[int, _Relay] = {}


@contextmanager
def seekdb(program: Path) -> Iterator[MySQLServer]:
    """Start a new server that a platform and a receiver accept."""
    with (
        start_seekdb(program) as server,
        _relay(server.admin.hosts[0][0]) as port,
        patch("tests.support.receiver.fixtures.database._WAITING", _WAITING),
    ):
        server.admin = server.admin.with_host("127.0.0.1", port)
        yield server


@contextmanager
def alone(dsn: DSN) -> Iterator[DSN]:
    """End all sessions of a server, and hold new ones back. Yield a DSN that still reaches it."""
    relay = _RELAYS[dsn.hosts[0][1]]
    with relay.entrance:
        for inner in list(relay.links):
            with suppress(OSError):
                inner.shutdown(socket.SHUT_RDWR)
        yield replace(dsn, hosts=((relay.path, 0),))


class _Link(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with socket.socket(socket.AF_UNIX) as inner, suppress(OSError):  # a test may have killed the server
            with self.server.entrance:
                inner.connect(self.server.path)
                self.server.links.add(inner)
            answers = threading.Thread(target=_copy, args=(inner, self.request), daemon=True)
            answers.start()
            _copy(self.request, inner)
            answers.join()
        self.server.links.discard(inner)


class _Relay(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, path: str) -> None:
        super().__init__(("127.0.0.1", 0), _Link)
        self.path = path
        self.entrance = threading.Lock()
        self.links: set[socket.socket] = set()


@contextmanager
def _relay(path: str) -> Iterator[int]:
    with _Relay(path) as relay:
        _RELAYS[port := relay.server_address[1]] = relay
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        try:
            yield port
        finally:
            relay.shutdown()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)

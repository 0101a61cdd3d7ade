"""seekdb, OceanBase's single-node build, as a server for tests.

It listens on all addresses and has telemetry, so it runs alone in a network namespace without a way out. A relay on
the loopback address leads to its Unix socket.
"""

from __future__ import annotations

import os
import secrets
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

import pymysql

from orbit.mysql.dsn import DSN
from orbit.sandbox import Database, MySQLServer
from orbit.sandbox.mysql.server import admin_cursor

START_S = 100

_ISOLATED = ("unshare", "--map-root-user", "--net", "setpriv", "--pdeathsig", "KILL", "sh", "-ec")
# It does not start without an interface besides lo.
_SCRIPT = """
ip link add name near type veth peer name far
ip address add 127.0.0.2/32 dev near
for name in lo near far; do ip link set dev $name up; done
exec "$0" --nodaemon --base-dir "$1" --parameter log_disk_size=2G
"""
_WAITING = "SELECT COUNT(DISTINCT session_id) AS waiting FROM oceanbase.__all_virtual_lock_wait_stat"


class _Seekdb(MySQLServer):
    def drop_database(self, database: Database) -> None:
        """Leave it: DDL is slow, and the server's folder is removed at the end."""


@contextmanager
def seekdb(program: Path) -> Iterator[MySQLServer]:
    """Start a new server that a receiver accepts."""
    environment = {
        "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin",
        "LD_LIBRARY_PATH": str(program.parent),
        "TELEMETRY_ENABLED": "false",
    }
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="seekdb-"))
        process = stack.enter_context(subprocess.Popen([*_ISOLATED, _SCRIPT, program, folder], env=environment))
        stack.callback(process.kill)
        path, password = f"{folder}/run/sql.sock", secrets.token_hex(16)
        local = DSN.parse(f"root@unix({path})/", require_database=False)
        version = _until_ready(process, local)
        with admin_cursor(local) as cursor:
            cursor.execute("ALTER SYSTEM SET enable_early_lock_release = False")
            cursor.execute("SET GLOBAL time_zone = '+00:00'")
            cursor.execute("ALTER USER root IDENTIFIED BY %s", (password,))
        admin = local.with_account("root", password).with_host("127.0.0.1", stack.enter_context(_relay(path)))
        stack.enter_context(patch("tests.support.receiver.bench._WAITING", _WAITING))
        yield _Seekdb(way="seekdb", admin=admin, version=version)


def _until_ready(process: subprocess.Popen[bytes], dsn: DSN) -> str:
    deadline = time.monotonic() + START_S
    while process.poll() is None:
        try:
            with admin_cursor(dsn) as cursor:
                cursor.execute("SELECT VERSION()")
                return cursor.fetchone()[0]
        except pymysql.MySQLError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)
    raise RuntimeError("seekdb has ended; it needs `ip`, and the right to run `unshare --map-root-user --net`")


@contextmanager
def _relay(path: str) -> Iterator[int]:
    class Link(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with socket.socket(socket.AF_UNIX) as inner:
                inner.connect(path)
                answers = threading.Thread(target=_copy, args=(inner, self.request), daemon=True)
                answers.start()
                _copy(self.request, inner)
                answers.join()

    class Relay(socketserver.ThreadingTCPServer):
        daemon_threads = True
        request_queue_size = 128

    with Relay(("127.0.0.1", 0), Link) as relay:
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        try:
            yield relay.server_address[1]
        finally:
            relay.shutdown()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)

"""seekdb, OceanBase's single-node build, as a server for tests.

It listens on all addresses and has telemetry, so it runs alone in a network namespace without a way out. It is reached
through its Unix socket.
"""

from __future__ import annotations

import os
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import pymysql

from orbit.mysql.dsn import DSN
from orbit.sandbox import Database, MySQLServer
from orbit.sandbox.mysql.server import admin_cursor
from tests.support.checkout import ROOT

VERSION: Final = "1.4.0.post1"
WAY: Final = "seekdb"
START_S: Final = 100

_ISOLATED: Final = ("unshare", "--map-root-user", "--net", "setpriv", "--pdeathsig", "KILL", "sh", "-ec")
# It does not start without an interface besides lo.
_SCRIPT: Final = """
ip link add name near type veth peer name far
ip address add 127.0.0.2/32 dev near
for name in lo near far; do ip link set dev $name up; done
exec "$0" --nodaemon --base-dir "$1" --parameter log_disk_size=2G
"""


def installed() -> Path:
    """Return the program, after downloading it if necessary."""
    folder = ROOT / ".cache" / f"seekdb-{VERSION}"
    if not (program := folder / "pylibseekdb/seekdb").exists():
        install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--upgrade", "--target", str(folder)]
        subprocess.run([*install, f"pylibseekdb=={VERSION}"], check=True)
    return program


def start_seekdb(program: Path) -> MySQLServer:
    """Start a new server that a platform and a receiver accept. Use it as a context manager."""
    control = _Process(program)
    try:
        control.start()
        with admin_cursor(control.admin) as cursor:
            cursor.execute("ALTER SYSTEM SET enable_early_lock_release = False")
            # By default, it flushes all changed tables every ten minutes. With those that the tests leave behind, it
            # then hardly answers for up to a minute. Commits stay durable, through the redo log.
            cursor.execute("ALTER SYSTEM SET _advance_checkpoint_interval = '0m'")
            cursor.execute("SET GLOBAL time_zone = '+00:00'")
            cursor.execute("ALTER USER root IDENTIFIED BY %s", (password := secrets.token_hex(16),))
            cursor.execute("SELECT VERSION()")
            ((version,),) = cursor.fetchall()
    except BaseException:
        control.close()
        raise
    control.admin = control.admin.with_account("root", password)
    return _Server(way=WAY, admin=control.admin, version=version, control=control)


class _Server(MySQLServer):
    def drop_database(self, database: Database) -> None:
        """Leave it: DDL is slow, and the server's folder is removed at the end."""


class _Process:
    """The sandbox's `Control`."""

    def __init__(self, program: Path) -> None:
        self._program = program
        self._folder = tempfile.TemporaryDirectory(prefix="seekdb-")
        self._process: subprocess.Popen[bytes] | None = None
        self._parent = ThreadPoolExecutor(1)  # the server is killed when the thread that has started it ends
        self.admin = DSN.parse(f"root@unix({self._folder.name}/run/sql.sock)/", require_database=False)

    @property
    def pid(self) -> int | None:
        return None if self._process is None else self._process.pid

    def start(self) -> None:
        environment = {
            "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin",
            "LD_LIBRARY_PATH": str(self._program.parent),
            "TELEMETRY_ENABLED": "false",
        }
        words = [*_ISOLATED, _SCRIPT, str(self._program), self._folder.name]
        process = self._process = self._parent.submit(
            lambda: subprocess.Popen(words, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        ).result()
        deadline = time.monotonic() + START_S
        while process.poll() is None:
            try:
                with admin_cursor(self.admin):
                    return
            except pymysql.MySQLError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.2)
        raise RuntimeError("seekdb has ended; it needs `ip`, and the right to run `unshare --map-root-user --net`")

    def stop(self, *, deadline_s: float = 0) -> None:
        self.kill()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def pause(self) -> None:
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        os.waitpid(self._process.pid, os.WUNTRACED)

    def resume(self) -> None:
        assert self._process is not None
        self._process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        self.kill()
        self._parent.shutdown()
        self._folder.cleanup()

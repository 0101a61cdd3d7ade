"""An application's database with an embedded Orbit, on which any number of `receiver work` can run."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING

from bench.harness.agent import ROOT, START_S, AgentFailed
from bench.harness.meters import statements
from bench.harness.peer import wait_until
from bench.harness.system import System
from bench.orbit import mysql_settings, run_folder
from bench.receiver import START
from orbit.protocol.json.values import new_id
from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.server import Database
from orbit.sandbox.processes.child import end, spawn, tail

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Iterator
    from pathlib import Path

    from bench.harness.rounds import Run
    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer


class Embedded(System):
    """The database, and the processes that use it. They have no other setting than its DSN."""

    def __init__(self, server: MySQLServer, dsn: DSN, folder: Path) -> None:
        others = {name: value for name, value in os.environ.items() if not name.startswith("ORBIT_")}
        super().__init__(others | {"ORBIT_RECEIVER_DSN": dsn.render()}, folder, {"mysqld": server.pid})
        self.server = server
        self.dsn = dsn

    @contextmanager
    def worker(self, app: str) -> Iterator[None]:
        """Run one more `receiver work`, from when it takes tasks. Its node counts as one of its children."""
        path = self.folder / f"receiver-{new_id()}.log"
        with path.open("wb") as log:
            process = spawn([sys.executable, "-c", START, "work", app], environ=self.environ, folder=ROOT, stderr=log)

        def works() -> bool:
            if process.poll() is not None:
                raise AgentFailed(f"receiver work has ended\n{tail(path)}")
            return b'"working"' in path.read_bytes()

        try:
            wait_until(works, "receiver work takes tasks", START_S)
            with self.counting("receiver", process.pid):
                yield
        finally:
            end(process)

    def another_account(self) -> DSN:
        """Return a new account on the database, whose statements are not counted as the workers'."""
        assert self.dsn.database is not None
        database = Database(self.dsn.database, self.server.admin.with_database(self.dsn.database))
        return self.server.create_account(database, ["ALL PRIVILEGES"])

    def statements(self) -> Counter[str]:
        """The number of statements of all workers and their nodes so far."""
        return statements(self.server.admin, self.dsn.user)


@contextmanager
def running_embedded(run: Run) -> Iterator[Embedded]:
    """Start MySQL, and run `receiver init --embedded` on a new database. Both end with the context."""
    with run_folder() as folder, mysql_server() as server:
        run.uses("MySQL", mysql_settings(server.admin))
        yield embedded_on(server, folder)


def embedded_on(server: MySQLServer, folder: Path) -> Embedded:
    """Run `receiver init --embedded` on a new database, which ends with the server."""
    dsn = server.create_account(server.create_database("application"), ["ALL PRIVILEGES"])
    system = Embedded(server, dsn, folder)
    init = [sys.executable, "-c", START, "init", "--embedded"]
    done = subprocess.run(init, env=system.environ, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise AgentFailed(f"receiver init --embedded has failed\n{done.stderr}")
    return system

"""django-tasks-db: several `db_worker` with their default options, each of which runs one task at a time."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.metadata import version
from typing import TYPE_CHECKING, Final

from bench.harness.agent import ROOT, START_S, AgentFailed
from bench.harness.peer import wait_until
from bench.harness.system import System
from bench.peers import DATABASE_VARIABLE
from orbit.sandbox.processes.child import end, spawn, tail

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from bench.harness.rounds import Run
    from orbit.sandbox import MySQLServer

_MANAGE: Final = (sys.executable, "-m", "django")


@contextmanager
def running_tasks_db(
    run: Run, server: MySQLServer, folder: Path, count: int, proxy: tuple[str, int]
) -> Iterator[System]:
    """Create a database on this server, and run the workers until the context ends. `folder` gets their logs."""
    run.uses("django-tasks-db", f"{version('django-tasks-db')}, CONN_MAX_AGE=None, PyMySQL")
    dsn = server.create_account(server.create_database("tasks"), ["ALL PRIVILEGES"])
    host, port = proxy
    database = {"NAME": dsn.database, "USER": dsn.user, "PASSWORD": dsn.password, "HOST": host, "PORT": port}
    environ = os.environ | {
        "DJANGO_SETTINGS_MODULE": "bench.peers.tasks_db_settings",
        DATABASE_VARIABLE: json.dumps(database),
    }
    done = subprocess.run([*_MANAGE, "migrate"], env=environ, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise AgentFailed(f"the migrations of django-tasks-db have failed\n{done.stderr}")
    system = System(environ, folder, {"mysqld": server.pid})
    with ExitStack() as stack:
        workers = {}
        for number in range(count):
            path = folder / f"db_worker-{number}.log"
            with path.open("wb") as log:
                workers[path] = spawn([*_MANAGE, "db_worker"], environ=environ, folder=ROOT, stdout=log, stderr=log)
            stack.callback(end, workers[path])
            stack.enter_context(system.counting("db_worker", workers[path].pid))
        wait_until(partial(_all_work, workers), "each db_worker takes tasks", START_S)
        yield system
        _all_work(workers)  # figures of fewer workers would not be fair


def _all_work(workers: dict[Path, subprocess.Popen[bytes]]) -> bool:
    """Return whether all have started, by their logs. Raises AgentFailed if one has ended."""
    for path, process in workers.items():
        if process.poll() is not None:
            raise AgentFailed(f"a db_worker has ended\n{tail(path)}")
    return all(b"Starting worker" in path.read_bytes() for path in workers)

"""PostgreSQL from Debian's packages, on loopback, with its own data folder. It flushes every commit."""

from __future__ import annotations

import os
import pwd
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.harness.peer import Missing, wait_until
from bench.harness.system import System
from orbit.sandbox.mysql.ports import free_port
from orbit.sandbox.processes.child import end, spawn

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.rounds import Run

START_S: Final = 60.0
_PREFIX: Final = "bench-postgres-"
DSN_VARIABLE: Final = "BENCH_POSTGRES"

SETTINGS: Final = {
    "fsync": "on",
    "synchronous_commit": "on",
    "full_page_writes": "on",
    "shared_buffers": "128MB",  # the same as for MySQL in the sandbox
    "max_connections": "200",
}


@contextmanager
def running_postgres(run: Run) -> Iterator[System]:
    """Start a server for this run, and remove it with its data at the end. Raises Missing if it is not installed."""
    programs = _programs()
    # Not in /tmp, which may be in memory. Durable data must be on a disk.
    for left in Path("/var/tmp").glob(f"{_PREFIX}*"):
        if not Path("/proc", left.name.split("-")[2]).exists():  # the process that made it was killed
            shutil.rmtree(left)
    folder = Path(tempfile.mkdtemp(prefix=f"{_PREFIX}{os.getpid()}-", dir="/var/tmp"))
    try:
        # PostgreSQL refuses to run as root.
        as_user: tuple[str, ...] = ()
        if os.geteuid() == 0:
            user = pwd.getpwnam("postgres")
            os.chown(folder, user.pw_uid, user.pw_gid)
            as_user = (
                "setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups", "--pdeathsig=keep",
            )  # fmt: skip
        data = folder / "data"
        subprocess.run(
            [*as_user, programs / "initdb", "--username=bench", "--auth=trust", "--encoding=UTF8", "--locale=C", data],
            cwd=folder, stdout=subprocess.DEVNULL, check=True,
        )  # fmt: skip
        port = free_port()
        settings = SETTINGS | {"listen_addresses": "127.0.0.1", "port": str(port), "unix_socket_directories": ""}
        options = [f"--{name}={value}" for name, value in settings.items()]
        log_path = folder / "log"
        with log_path.open("wb") as log:
            server = spawn(
                [*as_user, programs / "postgres", "-D", data, *options], folder=folder, stdout=log, stderr=log
            )
        try:
            ready: list[str | Path] = [programs / "pg_isready", "-q", "-h", "127.0.0.1", "-p", str(port)]
            wait_until(lambda: subprocess.run(ready, check=False).returncode == 0, "PostgreSQL ready", START_S)
            run.uses("PostgreSQL", ", ".join([_version(programs), *(f"{name}={SETTINGS[name]}" for name in SETTINGS)]))
            environ = os.environ | {DSN_VARIABLE: f"postgresql://bench@127.0.0.1:{port}/postgres"}
            yield System(environ, folder, {"postgres": server.pid})
        finally:
            end(server)
    finally:
        shutil.rmtree(folder)


def _programs() -> Path:
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: float(path.parents[1].name))
    if found:
        return found[-1].parent
    on_path = shutil.which("initdb")
    if on_path is None:
        raise Missing("PostgreSQL is not installed; on Debian: apt-get install postgresql")
    return Path(on_path).resolve().parent


def _version(programs: Path) -> str:
    said = subprocess.run([programs / "postgres", "--version"], capture_output=True, text=True, check=True).stdout
    return said.strip().removeprefix("postgres (PostgreSQL) ")

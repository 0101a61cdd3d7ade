"""Redis on loopback as Celery's broker and result store. It syncs its log after every write."""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import contextmanager
from typing import TYPE_CHECKING

from bench.harness.peer import Missing, wait_until
from bench.harness.system import System
from bench.peers import REDIS_VARIABLE
from orbit.sandbox.mysql.ports import free_port
from orbit.sandbox.processes.child import end, spawn

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from bench.harness.rounds import Run


@contextmanager
def running_redis(run: Run, folder: Path) -> Iterator[System]:
    """Start a server with its data in `folder`. Raises Missing if it is not installed."""
    program = shutil.which("redis-server")
    if program is None:
        raise Missing("redis-server is not installed; on Debian: apt-get install redis-server")
    said = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
    run.uses("Redis", f"{said.split()[2].removeprefix('v=')}, appendonly=yes, appendfsync=always")
    port, log_path = free_port(), folder / "redis.log"
    options = [
        "--bind", "127.0.0.1", "--port", str(port), "--dir", str(folder),
        "--appendonly", "yes", "--appendfsync", "always", "--save", "",
    ]  # fmt: skip
    with log_path.open("wb") as log:
        server = spawn([program, *options], folder=folder, stdout=log, stderr=log)
    try:
        wait_until(lambda: "Ready to accept connections" in log_path.read_text(), "redis-server ready", 60)
        yield System(os.environ | {REDIS_VARIABLE: f"redis://127.0.0.1:{port}"}, folder, {"redis": server.pid})
    finally:
        end(server)

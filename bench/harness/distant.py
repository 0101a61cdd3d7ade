"""A MySQL server that seems distant."""

from __future__ import annotations

import os
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from bench.harness.system import System
from bench.orbit import run_folder

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.agent import Agent
    from orbit.sandbox import MySQLServer

ROUND_TRIP_S: Final = 0.02


@contextmanager
def running_proxy(server: MySQLServer) -> Iterator[Agent]:
    """Run `bench.agents.proxy` in front of the server until the context ends."""
    host, port = server.admin.hosts[0]
    with run_folder() as folder, System(os.environ, folder, {}).agent("proxy", host, str(port)) as proxy:
        yield proxy

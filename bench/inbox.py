"""The receiver's database without a platform, and measurements of its transaction."""

from __future__ import annotations

import asyncio
import os
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from bench.harness.rounds import Run, Sample, Side
from bench.harness.system import System
from bench.orbit import mysql_settings, run_folder
from orbit.sandbox import RECEIVER_INIT_PRIVILEGES, RECEIVER_RUN_PRIVILEGES, mysql_server
from receiver.core.setup.install import init

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.agent import Agent
    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer


class Inbox:
    """A process that stores events. Each measurement uses new events, which are made before it begins."""

    def __init__(self, system: System, agent: Agent) -> None:
        self._system = system
        self._agent = agent

    def handler(self, events: int, concurrency: int, way: str) -> Side:
        """Measure InboxQueue.apply with a handler and this number of callers."""
        return Side("receiver", partial(self._sample, "group", events, concurrency, way))

    def plain(self, name: str, events: int, concurrency: int, way: str) -> Side:
        """Measure the framework alone, with one transaction for each event."""
        return Side(name, partial(self._sample, "plain", events, concurrency, way))

    def _sample(self, command: str, events: int, concurrency: int, way: str) -> Sample:
        self._agent.call("prepare", count=events, way=way)
        cpu = self._system.cpu()
        took = self._agent.call(command, concurrency=concurrency)
        facts = {name: value for name, value in took.items() if name not in {"begun", "ended"}}
        return Sample({"events/s": events / (took["ended"] - took["begun"])}, self._system.cpu_ms(cpu, events), facts)


def receiver_account(server: MySQLServer) -> DSN:
    """Create a database with the receiver's tables on this server, and an account for it."""
    dsn = server.create_account(
        server.create_database("receiver"), (*RECEIVER_INIT_PRIVILEGES, *RECEIVER_RUN_PRIVILEGES)
    )
    asyncio.run(init(dsn))
    return dsn


@contextmanager
def running_inbox(run: Run, agent: str) -> Iterator[Inbox]:
    """Start MySQL with the receiver's tables, and an agent that stores events. Both end with the context."""
    with run_folder() as folder, mysql_server() as server:
        run.uses("MySQL", mysql_settings(server.admin))
        environ = os.environ | {"ORBIT_RECEIVER_DSN": receiver_account(server).render()}
        system = System(environ, folder, {"mysqld": server.pid})
        with system.agent(agent) as process:
            yield Inbox(system, process)

"""The receiver's database without a platform, and measurements of its transaction."""

from __future__ import annotations

import asyncio
import os
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from bench.harness.rounds import Run, Sample, Side
from bench.harness.system import System
from bench.orbit import mysql_settings, run_folder
from orbit.sandbox import RECEIVER_INIT_PRIVILEGES, RECEIVER_RUN_PRIVILEGES, mysql_server
from receiver.setup.install import init

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from bench.harness.agent import Agent
    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer


class Inbox:
    """A process that stores events. Each measurement uses new events, which are made before it begins."""

    def __init__(self, server: MySQLServer, dsn: DSN, system: System, agent: Agent) -> None:
        self.server = server
        self.dsn = dsn
        self.system = system
        self._agent = agent

    def apply(self, events: int, concurrency: int, **kind: int) -> Side:
        """Measure Store.apply. `kind` has the arguments of `prepare`: tasks, result_bytes."""
        name = f"Store.apply, {kind['tasks']} tasks" if "tasks" in kind else "Store.apply"
        return Side(name, lambda: self._new(events, kind, "apply", concurrency))

    def group(self, events: int, concurrency: int) -> Side:
        """Measure InboxQueue.apply with this number of callers."""
        return Side("InboxQueue.apply", lambda: self._new(events, {}, "group", concurrency))

    def raw(self, events: int, concurrency: int, **kind: int) -> Side:
        """Measure aiomysql alone with the same statements and COMMIT."""
        return Side("aiomysql", lambda: self._new(events, kind, "raw", concurrency))

    def handler(self, events: int, concurrency: int, way: str) -> Side:
        """Measure InboxQueue.apply with a handler. Needs the agent `handler`."""
        return Side("receiver", lambda: self._new(events, {"way": way}, "group", concurrency))

    def plain(self, events: int, concurrency: int, way: str, *, views: bool) -> Side:
        """Measure SQLAlchemy alone with one transaction for each event. Needs the agent `handler`."""
        return Side("SQLAlchemy", lambda: self._new(events, {"way": way, "views": views}, "plain", concurrency))

    def again(self, events: int, concurrency: int) -> Side:
        """Measure Store.apply with events that are already stored."""

        def measure() -> Sample:
            self._new(events, {}, "raw", concurrency)
            return self._timed(events, "apply", concurrency)

        return Side("Store.apply of duplicates", measure)

    def _new(self, events: int, kind: dict[str, Any], command: str, concurrency: int) -> Sample:
        self._agent.call("prepare", count=events, **kind)
        return self._timed(events, command, concurrency)

    def _timed(self, events: int, command: str, concurrency: int) -> Sample:
        cpu = self.system.cpu()
        took: dict[str, Any] = self._agent.call(command, concurrency=concurrency)
        facts = {name: value for name, value in took.items() if name not in {"begun", "ended"}}
        return Sample({"events/s": events / (took["ended"] - took["begun"])}, self.system.cpu_ms(cpu, events), facts)


def receiver_account(server: MySQLServer) -> DSN:
    """Create a database with the receiver's tables on this server, and an account for it."""
    dsn = server.create_account(
        server.create_database("receiver"), (*RECEIVER_INIT_PRIVILEGES, *RECEIVER_RUN_PRIVILEGES)
    )
    asyncio.run(init(dsn))
    return dsn


@contextmanager
def running_inbox(run: Run, *, own: bool = False, agent: str = "inbox") -> Iterator[Inbox]:
    """Start MySQL with the receiver's tables, and a process that stores events. Both end with the context.

    With `own`, no other program uses the server.
    """
    with run_folder() as folder, mysql_server(own=own) as server:
        run.uses("MySQL", mysql_settings(server.admin))
        with inbox_on(server, folder, agent) as inbox:
            yield inbox


@contextmanager
def inbox_on(server: MySQLServer, folder: Path, agent: str = "inbox") -> Iterator[Inbox]:
    """Create a database on this server, and run a process that stores events in it until the context ends."""
    dsn = receiver_account(server)
    system = System(os.environ | {"ORBIT_RECEIVER_DSN": dsn.render()}, folder, {"mysqld": server.pid})
    with system.agent(agent) as process:
        yield Inbox(server, dsn, system, process)

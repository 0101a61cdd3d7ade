"""Tasks a second with the platform on OceanBase's single-node build, compared with MySQL.

One node serves one queue with 32 tasks at a time, or four queues with 8 each. Each queue has a producer and a worker,
and no subscription. OceanBase's tables have 16 partitions, as in a cluster, but all on this machine.
"""

from __future__ import annotations

import os
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

from bench.harness.rounds import Run, Sample, Side
from bench.harness.system import System
from bench.orbit import mysql_settings, run_folder
from bench.peers.seekdb import installed, start_seekdb
from orbit.sandbox import PLATFORM_PRIVILEGES, MySQLServer, mysql_server
from orbit.sandbox.node import Node, administer
from orbit.sandbox.stack import ACCESS, without_replacements

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.agent import Agent

PLACES: Final = 32
QUEUES: Final = 4


def measure(run: Run) -> None:
    """Compare with one queue and with four."""
    with (
        start_seekdb(installed()) as ocean,
        mysql_server() as mysql,
        _platform(ocean) as one,
        _platform(mysql) as other,
    ):
        run.uses("OceanBase", ocean.version)
        run.uses("MySQL", mysql_settings(mysql.admin))
        for queues in (1, QUEUES):
            with ExitStack() as stack:
                tasks, sides = run.scaled(1_200, least=2 * PLACES) // queues, []
                for name, system in (("OceanBase", one), ("MySQL", other)):
                    pairs = [_pair(stack, system, number, PLACES // queues) for number in range(queues)]
                    _work(system, pairs, tasks // 2)  # opens connections, and lets the server plan its statements
                    sides.append(Side(name, partial(_work, system, pairs, tasks)))
                run.compare("one queue" if queues == 1 else "four queues", *sides)


@contextmanager
def _platform(server: MySQLServer) -> Iterator[System]:
    dsn = server.create_account(server.create_database("platform"), PLATFORM_PRIVILEGES)
    environ = without_replacements(os.environ) | {"ORBIT_MYSQL_DSN": dsn.render()}
    with run_folder() as folder:
        administer(["migrate"], environ)
        for number in range(QUEUES):
            names = [f"--{name}=bench{number}" for name in ("application", "namespace", "environment", "queue")]
            administer(["bootstrap", *names, *ACCESS, f"--output={folder / f'{number}.json'}"], environ)
        node = Node(environ, folder, log_to_stderr=False)
        try:
            yield System(environ | {"ORBIT_URL": node.url}, folder, {"node": node.pid, "database": server.pid})
        finally:
            node.stop()


def _pair(stack: ExitStack, system: System, queue: int, places: int) -> tuple[Agent, Agent]:
    credentials = {"ORBIT_CREDENTIALS_FILE": str(system.folder / f"{queue}.json")}
    producer = stack.enter_context(system.agent("producer", **credentials))
    return producer, stack.enter_context(system.agent("worker", str(places), **credentials))


def _work(system: System, pairs: list[tuple[Agent, Agent]], tasks: int) -> Sample:
    cpu = system.cpu()
    for producer, worker in pairs:
        worker.ask("work", tasks=tasks)
        producer.ask("submit", tasks=tasks, concurrency=PLACES // len(pairs))
    begun = min(producer.answer()["begun"] for producer, _ in pairs)
    ended = max(worker.answer()["ended"] for _, worker in pairs)
    return Sample({"tasks/s": tasks * len(pairs) / (ended - begun)}, system.cpu_ms(cpu, tasks * len(pairs)))

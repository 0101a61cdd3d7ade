"""One Celery application, from the first `.delay()` to the last stored result: with an embedded Orbit, and on Redis.

Both sides run `bench.peers.celery_mix`: 8 child processes, late acknowledgements, and the tasks of `bench.harness.mix`.
The application sends one task after the other, and each is on the disk before the next: in the outbox, or in Redis.
Each side stores each return value where the application can read it. `celery worker` has Redis as its result backend,
and prefetches as it does by default. `receiver work` has no result backend, and writes to the application's database.

Memory is the proportional set size (PSS) of whole process trees after each round, because forks share pages. "worker"
is the process that runs the tasks, with its children, of which an embedded node is one; "all" adds the servers.
Statements and commits are those of one task, as MySQL counts them, without those of the application that sends it.
"""

from __future__ import annotations

from collections import Counter
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from importlib.metadata import version
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.embedded import running_embedded
from bench.harness.meters import pss_mib
from bench.harness.mix import KINDS
from bench.harness.rounds import Run, Sample, Side
from bench.orbit import run_folder
from bench.peers.celery_process import running_celery
from bench.peers.redis import running_redis
from orbit.sandbox.mysql.server import Database

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from bench.harness.agent import Agent
    from bench.harness.system import System
    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

APP: Final = "bench.peers.celery_mix:app"


class _Application(NamedTuple):
    """One side. `worker` is the role of the process that runs the tasks, and `statements` counts those of Orbit."""

    system: System
    producer: Agent
    worker: str
    statements: Callable[[], Counter[str]]


def measure(run: Run) -> None:
    """Compare rate and memory."""
    run.uses("Celery", f"{version('celery')}, task_acks_late=True, prefork")
    with _embedded(run) as ours, _celery(run) as theirs:
        sides = {"Orbit": ours, "Celery": theirs}
        for side in sides.values():
            _work(side, len(KINDS))  # waits for the start, and opens connections
        tasks = run.scaled(5) * len(KINDS)
        run.compare(
            "beside Celery on Redis", *(Side(name, partial(_work, side, tasks)) for name, side in sides.items())
        )


@contextmanager
def _embedded(run: Run) -> Iterator[_Application]:
    with (
        running_embedded(run) as system,
        sender(system, system.server, system.dsn) as producer,
        system.worker(APP),
    ):
        yield _Application(system, producer, "receiver", system.statements)


def sender(system: System, server: MySQLServer, dsn: DSN, agent: str = "mix_producer") -> AbstractContextManager[Agent]:
    """Run the sender with an account of its own, so that its statements are not counted as the worker's."""
    assert dsn.database is not None
    own = server.create_account(Database(dsn.database, server.admin.with_database(dsn.database)), ["ALL PRIVILEGES"])
    return system.agent(agent, ORBIT_RECEIVER_DSN=own.render())


@contextmanager
def _celery(run: Run) -> Iterator[_Application]:
    with (
        run_folder() as folder,
        running_redis(run, folder) as system,
        system.agent("celery_mix_producer") as producer,
        running_celery(system, APP),
    ):
        yield _Application(system, producer, "celery", Counter)


def _work(application: _Application, tasks: int) -> Sample:
    system, producer, worker, statements = application
    before = statements()
    cpu = system.cpu()
    took = producer.call("work", tasks=tasks)
    cpu_ms = system.cpu_ms(cpu, tasks)
    used = statements() - before
    memory = pss_mib({name: pid for name, pid in system.processes.items() if name != producer.name})
    rate = tasks / (took["ended"] - took["begun"])
    values = {"tasks/s": rate, "worker MiB": memory[worker], "all MiB": sum(memory.values())}
    if used:
        values |= {"statements": used.total() / tasks, "commits": used["commit"] / tasks}
    return Sample(values, cpu_ms, {f"{name} MiB": mib for name, mib in memory.items()})

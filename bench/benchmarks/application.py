"""One Celery application, from the first `.delay()` to the last stored result: with `receiver work`, and on Redis.

Both sides run `bench.peers.celery_mix`: 8 child processes, late acknowledgements, and the tasks of `bench.harness.mix`.
The application sends one task after the other, and each is on the disk before the next: in the outbox, or in Redis.
Each side stores each return value where the application can read it. `celery worker` has Redis as its result backend,
and prefetches as it does by default. `receiver work` has no result backend, and writes to the application's database.

Memory is the proportional set size (PSS) of whole process trees after each round, because forks share pages. "worker"
is the process that runs the tasks, with its children; "all" adds the node and MySQL, or Redis.

A second case compares an embedded Orbit with a separate one. Each side has a new MySQL server, because a server gets
faster as it warms up. The embedded node is a child of the worker, and so a part of its memory. Statements and commits
are those of one task, as MySQL counts them, without those of the application that sends it.
"""

from __future__ import annotations

import sys
from collections import Counter
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from importlib.metadata import version
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.embedded import running_embedded
from bench.harness.agent import ROOT
from bench.harness.meters import pss_mib
from bench.harness.mix import KINDS
from bench.harness.rounds import Run, Sample, Side
from bench.orbit import run_folder, running_orbit
from bench.peers.redis import running_redis
from bench.receiver import running_receiver
from orbit.sandbox.mysql.server import Database
from orbit.sandbox.processes.child import end, spawn

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from bench.harness.agent import Agent
    from bench.harness.system import System
    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

APP: Final = "bench.peers.celery_mix:app"


class _Application(NamedTuple):
    """One side. `worker` names the process that runs the tasks, and `statements` counts those that MySQL has had."""

    system: System
    producer: Agent
    worker: str
    statements: Callable[[], Counter[str]]


def measure(run: Run) -> None:
    """Compare rate and memory."""
    tasks = run.scaled(6) * len(KINDS)
    run.uses("Celery", f"{version('celery')}, task_acks_late=True, prefork")
    with _separate(run) as ours, _celery(run) as theirs:
        _compare(run, f"{len(KINDS)} kinds, 8 slots", {"Orbit": ours, "Celery": theirs}, tasks)
    with _embedded(run) as embedded, _separate(run) as separate:
        _compare(run, "embedded", {"embedded": embedded, "separate": separate}, tasks)


def _compare(run: Run, case: str, sides: dict[str, _Application], tasks: int) -> None:
    for side in sides.values():
        _work(side, len(KINDS))  # waits for the start, and opens connections
    run.compare(case, *(Side(name, partial(_work, side, tasks)) for name, side in sides.items()))


@contextmanager
def _separate(run: Run) -> Iterator[_Application]:
    with running_orbit(run) as orbit:
        sandbox = orbit.sandbox
        with (
            _producer(orbit, sandbox.server, sandbox.receiver_dsn) as producer,
            running_receiver(orbit, producer, 1, "work", RECEIVER_HANDLER=APP),
        ):
            accounts = sandbox.platform_dsn, sandbox.receiver_dsn
            yield _Application(orbit, producer, "receiver", lambda: sum(map(orbit.statements, accounts), Counter()))


@contextmanager
def _embedded(run: Run) -> Iterator[_Application]:
    with running_embedded(run) as system, _producer(system, system.server, system.dsn) as producer, system.worker(APP):
        yield _Application(system, producer, "receiver", system.statements)


def _producer(system: System, server: MySQLServer, dsn: DSN) -> AbstractContextManager[Agent]:
    """Run the sender with an account of its own, so that its statements are not counted as the worker's."""
    assert dsn.database is not None
    own = server.create_account(Database(dsn.database, server.admin.with_database(dsn.database)), ["ALL PRIVILEGES"])
    return system.agent("mix_producer", ORBIT_RECEIVER_DSN=own.render())


@contextmanager
def _celery(run: Run) -> Iterator[_Application]:
    with (
        run_folder() as folder,
        running_redis(run, folder) as system,
        system.agent("celery_mix_producer") as producer,
        _running_celery(system),
    ):
        yield _Application(system, producer, "celery", Counter)


@contextmanager
def _running_celery(system: System) -> Iterator[None]:
    words = [sys.executable, "-m", "celery", f"--app={APP}", "worker"]
    with (system.folder / "celery.log").open("wb") as log:
        worker = spawn(words, environ=system.environ, folder=ROOT, stdout=log, stderr=log)
    try:
        with system.counting("celery", worker.pid):
            yield
    finally:
        end(worker)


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

"""Tasks that insert one row exactly once: with `once`, with DBOS, and with `first_time` under `celery worker`.

Each side has eight slots and servers of its own, keeps its connections, flushes every commit, and inserts its row with
SQL text at READ COMMITTED. `once` runs in a Django project with PyMySQL, under `receiver work` with an embedded Orbit.
DBOS has PostgreSQL and a datasource transaction. Celery has Redis, late acknowledgements and the same Django project.
Orbit and DBOS store each task's outcome in their own tables. Celery stores none.

Tasks arrive at random, at the same times in each round, or as a backlog that becomes visible at once. A round ends when
nothing is left to do for them, and fails unless each row exists exactly once. All figures are for one task. The CPU
time is that of the worker, with its children and its node, and of its servers. It includes what they do at rest, but
not the sender. "to commit" lasts from just before a task is sent until its row has committed.

The last cases show what `once` adds to `transaction.atomic`, and what it takes to skip finished steps. The steps are
empty, and their memory is the growth of their child's peak.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from functools import cached_property, partial
from importlib.metadata import version
from itertools import count, tee
from statistics import median
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.benchmarks.application import sender
from bench.embedded import running_embedded
from bench.harness.arrivals import waited_ms
from bench.harness.peer import wait_until
from bench.harness.rounds import Run, Sample, Side
from bench.inbox import receiver_account
from bench.orbit import run_folder
from bench.peers import REDIS_VARIABLE
from bench.peers.celery_process import running_celery
from bench.peers.dbos import running_dbos
from bench.peers.postgres import DSN_VARIABLE
from bench.peers.redis import running_redis
from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager
    from pathlib import Path

    from bench.harness.agent import Agent
    from bench.harness.system import System
    from orbit.mysql.dsn import DSN

APP: Final = "bench.peers.celery_once:app"
SENDER: Final = "once_producer"
RATE: Final = 20
STEADY_TASKS: Final = 120
BACKLOG_TASKS: Final = 400
STEPS: Final = 2_000
WARM_UP_TASKS: Final = 100
PAUSE_S: Final = 0.5
"""The silence before each sample, so that it does not matter what came before."""
FINISH_S: Final = 120

# No unique key protects the rows, so a task that commits twice shows.
_CREDITS: Final = "CREATE TABLE credits (id {} PRIMARY KEY, batch INT NOT NULL, number INT NOT NULL)"
_ROWS: Final = "SELECT batch, number FROM credits"
_ORBIT_FINISHED: Final = """
    SELECT 1 FROM DUAL
    WHERE NOT EXISTS (SELECT 1 FROM receiver_outbox WHERE state = 'waiting')
    AND NOT EXISTS (SELECT 1 FROM orbit_deliveries WHERE acked_at IS NULL)
    AND (SELECT COUNT(*) FROM receiver_outbox) = (SELECT COUNT(*) FROM receiver_task_views WHERE state = 'SUCCEEDED')
"""
_DBOS_UNFINISHED: Final = "SELECT 1 FROM dbos.workflow_status WHERE status <> 'SUCCESS' LIMIT 1"


class Running(NamedTuple):
    """One side. `cursor` is on its table `credits`, and `finished` says whether nothing is left to do."""

    system: System
    producer: Agent
    cursor: Any
    finished: Callable[[], bool]
    statements: Callable[[], Counter[str]] = Counter


class Tasks:
    """Sends tasks to one side. The side starts with its first sample, so one that nobody measures costs nothing."""

    def __init__(
        self, run: Run, stack: ExitStack, start: Callable[[Run], AbstractContextManager[Running]], kind: str
    ) -> None:
        self._run, self._stack, self._start, self._kind = run, stack, start, kind
        self._batches = count()
        self._expected: Counter[tuple[int, int]] = Counter()

    @cached_property
    def running(self) -> Running:
        """The side, whose slots have opened their connections."""
        running = self._stack.enter_context(self._start(self._run))
        tasks = self._run.scaled(WARM_UP_TASKS, least=8)
        batch, commits = self._new_batch(running, tasks)
        running.producer.call("hold", kind=self._kind, path=str(commits), batch=batch, tasks=tasks)
        running.producer.call("release")
        _wait_for(running, commits, tasks)
        return running

    def steady(self, kind: str | None = None) -> Sample:
        """Measure tasks that arrive at random, and find a free slot."""
        running, tasks = self.running, self._run.scaled(STEADY_TASKS, least=4)
        batch, commits = self._new_batch(running, tasks)
        arguments = {"kind": kind or self._kind, "path": str(commits), "batch": batch, "tasks": tasks, "rate": RATE}
        with self._costs(tasks) as (values, cpu_ms):
            sent = running.producer.call("send", **arguments)["sent"]
            _wait_for(running, commits, tasks)
        return Sample(values | {"p50 ms to commit": median(waited_ms(commits, sent))}, cpu_ms)

    def backlog(self) -> Sample:
        """Measure tasks that all become visible at once."""
        running, tasks = self.running, self._run.scaled(BACKLOG_TASKS, least=16)
        batch, commits = self._new_batch(running, tasks)
        running.producer.call("hold", kind=self._kind, path=str(commits), batch=batch, tasks=tasks)
        with self._costs(tasks) as (values, cpu_ms):
            if _lines(commits):
                raise RuntimeError("tasks of the backlog have run before it was released")
            released = running.producer.call("release")["released"]
            _wait_for(running, commits, tasks)
            seconds = time.monotonic() - released
        return Sample({"tasks/s": tasks / seconds} | values, cpu_ms)

    def steps(self) -> dict[str, Sample]:
        """Measure one task that runs its steps, and skips them in a retry."""
        running = self.running
        _, costs = self._new_batch(running, 0)
        running.producer.call("steps", path=str(costs), count=self._run.scaled(STEPS))
        wait_until(lambda: _lines(costs) == 2, "the steps run and skipped", FINISH_S)
        samples = (
            Sample({"ms": cost["ms"]}, facts={"MiB": cost["MiB"]})
            for cost in map(json.loads, costs.read_text().splitlines())
        )
        return dict(zip(("run", "skipped"), samples, strict=True))

    def _new_batch(self, running: Running, rows: int) -> tuple[int, Path]:
        """Expect so many more rows. Return the number of their batch, and an empty file for its notes."""
        batch = next(self._batches)
        self._expected.update((batch, number) for number in range(rows))
        notes = running.system.folder / f"batch-{batch}"
        notes.touch()
        return batch, notes

    @contextmanager
    def _costs(self, tasks: int) -> Iterator[tuple[dict[str, float], dict[str, float]]]:
        """Yield the values and the CPU times of a sample, which are filled at the end. Then check the rows."""
        running = self.running
        values: dict[str, float] = {}
        cpu_ms: dict[str, float] = {}
        time.sleep(PAUSE_S)
        statements, cpu = running.statements(), running.system.cpu()
        yield values, cpu_ms
        cpu_ms.update(running.system.cpu_ms(cpu, tasks))
        if used := running.statements() - statements:
            values.update(commits=used["commit"] / tasks, statements=used.total() / tasks)
        values["CPU ms"] = sum(ms for name, ms in cpu_ms.items() if name != SENDER)
        running.cursor.execute(_ROWS)
        check_rows(Counter(running.cursor.fetchall()), self._expected)


def measure(run: Run) -> None:
    """Compare `once` with each peer, and then with `atomic`."""
    run.uses("Celery", f"{version('celery')}, task_acks_late=True, prefork")
    run.uses("Django", f"{version('Django')} with PyMySQL")
    with ExitStack() as stack:
        ours = Tasks(run, stack, _orbit, "once")
        for kind, name, start in (("DBOS", "DBOS", _dbos), ("first_time", "Celery on Redis", _celery)):
            with ExitStack() as peer_stack:
                peer = Tasks(run, peer_stack, start, kind)
                run.compare(f"beside {kind} at {RATE}/s", Side("once", ours.steady), Side(name, peer.steady))
                run.compare(f"beside {kind}, a backlog", Side("once", ours.backlog), Side(name, peer.backlog))
        atomic = Side("atomic", partial(ours.steady, "atomic"))
        run.compare(f"beside atomic at {RATE}/s", Side("once", ours.steady), atomic)
        # One task measures both sides of a round.
        for_skipped, for_run = tee(ours.steps() for _ in count())
        skipped = Side("skipped", lambda: next(for_skipped)["skipped"])
        run.compare(f"{STEPS:,} steps", skipped, Side("run", lambda: next(for_run)["run"]))


def check_rows(found: Counter[tuple[int, int]], expected: Counter[tuple[int, int]]) -> None:
    """Raise RuntimeError unless each expected row exists exactly once, and no other."""
    if found != expected:
        missing, extra = (expected - found).total(), (found - expected).total()
        raise RuntimeError(f"of {expected.total()} rows, {missing} are missing, and {extra} are too many")


def _wait_for(running: Running, commits: Path, tasks: int) -> None:
    # The file first, because the queries of `finished` cost CPU time that counts.
    wait_until(lambda: _lines(commits) >= tasks, f"{tasks} rows committed", FINISH_S)
    wait_until(running.finished, f"{tasks} tasks finished", FINISH_S, poll_s=0.05)


def _lines(path: Path) -> int:
    return path.read_bytes().count(b"\n")


@contextmanager
def _orbit(run: Run) -> Iterator[Running]:
    with running_embedded(run) as system:
        system.environ["DJANGO_SETTINGS_MODULE"] = "bench.agents.once_settings"
        with (
            _credits(system.server.admin.with_database(system.dsn.database)) as cursor,
            sender(system, system.server, system.dsn, SENDER) as producer,
            system.worker(APP),
        ):
            yield Running(system, producer, cursor, lambda: bool(cursor.execute(_ORBIT_FINISHED)), system.statements)


@contextmanager
def _celery(run: Run) -> Iterator[Running]:
    import redis  # the other cases run without it

    with run_folder() as folder, mysql_server() as server, running_redis(run, folder) as system:
        dsn = receiver_account(server)
        system.environ |= {
            "ORBIT_RECEIVER_DSN": dsn.render(),
            "DJANGO_SETTINGS_MODULE": "bench.agents.first_time_settings",
        }
        system.processes["mysqld"] = server.pid
        with (
            _credits(server.admin.with_database(dsn.database)) as cursor,
            system.agent(SENDER) as producer,
            running_celery(system, APP),
            redis.from_url(system.environ[REDIS_VARIABLE]) as broker,
        ):
            # Redis deletes the queue's list, and the hash of unacknowledged messages, when they are empty.
            yield Running(system, producer, cursor, lambda: not broker.exists("celery", "unacked"))


@contextmanager
def _dbos(run: Run) -> Iterator[Running]:
    import psycopg  # the other cases run without it

    with (
        running_dbos(run) as system,
        psycopg.connect(system.environ[DSN_VARIABLE], autocommit=True) as connection,
        system.agent(SENDER) as producer,
    ):
        cursor = connection.execute(_CREDITS.format("SERIAL"))
        yield Running(system, producer, cursor, lambda: not cursor.execute(_DBOS_UNFINISHED).fetchall())


@contextmanager
def _credits(admin: DSN) -> Iterator[Any]:
    """Create the table in MySQL, and yield a cursor on it."""
    with admin_cursor(admin) as cursor:
        cursor.execute("SET SESSION wait_timeout = 3600")  # it is idle while the other side starts and is measured
        cursor.execute(_CREDITS.format("INT AUTO_INCREMENT"))
        yield cursor

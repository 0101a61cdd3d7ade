"""More workers and more consumers, with a MySQL server that is 20 ms away.

A proxy delays each request to MySQL. Processes that get in each other's way then show it before the cores are busy.
Each sample records the machine's idle CPU time: if that is near zero, the rate is the machine's limit.

Each worker is a `receiver work` with an embedded Orbit, our result backend and two slots. It gets 20 kinds of tasks
in turn. django-tasks-db gets a `db_worker` for each slot. A sender without the delay commits 20
tasks of 0.1 s for each slot at once, so ours still have to pass the relay. The rate is that of the starts, without the
first fifth, during which idle workers notice the backlog. The statements are all of the workers', until each result is
stored and acknowledged. A round fails unless each task has run once and has its stored result.

With keys, each tenth task has one of five concurrency keys.

The consumers share one subscription and one node of a separate Orbit. They accept any order, and their handler
names a lock and inserts one row for each result.
The time lasts from the first delivery of a backlog to its last commit. The statements include Orbit's. A round fails
unless each result has exactly one row.
"""

from __future__ import annotations

import json
import time
from contextlib import ExitStack, contextmanager
from functools import cached_property, partial
from importlib.metadata import version
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.embedded import embedded_on
from bench.harness.arrivals import waited_ms
from bench.harness.backlog import SLOTS, sustained_rate
from bench.harness.consumers import consumers
from bench.harness.distant import ROUND_TRIP_S, running_proxy
from bench.harness.idle import cpu_ticks, idle_share
from bench.harness.meters import database_load
from bench.harness.peer import wait_until
from bench.harness.rounds import Run, Sample, Side
from bench.harness.system import System
from bench.orbit import mysql_settings, run_folder
from bench.peers import DATABASE_VARIABLE
from bench.peers.tasks_db import running_tasks_db
from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager

    from bench.harness.agent import Agent
    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

APP: Final = "bench.peers.celery_backlog:app"
SENDER: Final = "backlog_producer"
TASK_S: Final = 0.1
TASKS_FOR_A_SLOT: Final = 20
KEYS: Final = 5
WORKERS: Final = 8
MORE_WORKERS: Final = f"{WORKERS} workers"
TASKS_DB: Final = "beside django-tasks-db"
WITH_KEYS: Final = "keys"
FINISH_S: Final = 180
POLL_S: Final = 0.1

_STORED: Final = """
    SELECT COUNT(*) FROM receiver_results WHERE state = 'SUCCESS'
    AND NOT EXISTS (SELECT 1 FROM receiver_outbox WHERE state = 'waiting')
    AND NOT EXISTS (SELECT 1 FROM orbit_deliveries WHERE acked_at IS NULL)
"""
_TASKS_DB_STORED: Final = "SELECT COUNT(*) FROM django_tasks_database_dbtaskresult WHERE status = 'SUCCESSFUL'"
_KEYED: Final = "SELECT COUNT(concurrency_key) FROM orbit_tasks"


class _Running(NamedTuple):
    """One side. `user` is the account of its workers, and `stored` the query that counts their results."""

    system: System
    producer: Agent
    admin: DSN
    user: str
    stored: str


class _Workers:
    """Gives backlogs to one side. It starts with its first sample, so a side that nobody measures costs nothing."""

    def __init__(
        self,
        run: Run,
        stack: ExitStack,
        proxy: Agent,
        start: Callable[[int], AbstractContextManager[_Running]],
        count: int,
    ) -> None:
        self._run, self._stack, self._proxy = run, stack, proxy
        self._start = partial(start, count)
        self._slots = count * SLOTS
        self._sent = self._keyed = 0

    @cached_property
    def _running(self) -> _Running:
        self._proxy.call("delay", seconds=0)
        running = self._stack.enter_context(self._start())
        self._stack.enter_context(running.system.counting("proxy", self._proxy.pid))
        self._work(running, 4, keys=0)  # opens connections
        return running

    def side(self, name: str, *, keys: int = 0) -> Side:
        """These workers with one sort of backlog."""
        turns = self._run.scaled(TASKS_FOR_A_SLOT, least=2)
        return Side(name, lambda: self._work(self._running, turns, keys=keys))

    def _work(self, running: _Running, turns: int, *, keys: int) -> Sample:
        """Measure a backlog that has `turns` tasks for each slot."""
        system, producer, admin, user, stored = running
        tasks, skipped = turns * self._slots, max(1, turns // 5) * self._slots
        starts = system.folder / f"starts-{self._sent}"
        starts.touch()

        def until_started(count: int) -> None:
            wait_until(lambda: starts.read_bytes().count(b"\n") >= count, f"{count} starts", FINISH_S, poll_s=POLL_S)

        self._proxy.call("delay", seconds=ROUND_TRIP_S)
        answer = producer.call("send", path=str(starts), tasks=tasks, seconds=TASK_S, keys=keys)
        begun, load, cpu = time.monotonic(), database_load(admin, user), system.cpu()
        self._sent += tasks
        self._keyed += answer["keyed"]
        until_started(skipped)
        ticks = cpu_ticks()
        until_started(tasks)
        idle = idle_share(ticks)
        wait_until(lambda: _count(admin, stored) == self._sent, "all results stored", FINISH_S, poll_s=POLL_S)
        took_s, used, cpu_ms = time.monotonic() - begun, database_load(admin, user) - load, system.cpu_ms(cpu, tasks)
        if keys and _count(admin, _KEYED) != self._keyed:
            raise RuntimeError("the concurrency keys have not reached Orbit")
        starts_ms = waited_ms(starts, [begun] * tasks)
        return Sample(
            {"tasks/s": sustained_rate(starts_ms, skipped), "statements": used["statements"] / tasks},
            cpu_ms,
            {
                "idle CPU %": idle * 100,
                "rows examined": used["rows examined"] / tasks,
                "s to the first start": min(starts_ms) / 1000,
                "s after the last start": took_s - max(starts_ms) / 1000,
            },
        )


def measure(run: Run) -> None:
    """Compare eight workers with one and with django-tasks-db, and then four consumers with one."""
    if run.wants(MORE_WORKERS, TASKS_DB, WITH_KEYS):
        _compare_workers(run)
    with ExitStack() as stack:
        events = run.scaled(400, least=8)
        run.compare("4 consumers", *(consumers(run, stack, count, count * events) for count in (4, 1)))


def _compare_workers(run: Run) -> None:
    run.uses("Celery", f"{version('celery')}, task_acks_late=True, prefork")
    with mysql_server() as server, running_proxy(server) as proxy, ExitStack() as lasting:
        run.uses("MySQL", mysql_settings(server.admin))
        ours, theirs = partial(_ours, server, proxy), partial(_tasks_db, run, server, proxy)
        many = _Workers(run, lasting, proxy, ours, WORKERS)
        with ExitStack() as stack:
            single = _Workers(run, stack, proxy, ours, 1)
            run.compare(MORE_WORKERS, many.side(MORE_WORKERS), single.side("1 worker"))
        with ExitStack() as stack:
            peer = _Workers(run, stack, proxy, theirs, WORKERS)
            run.compare(TASKS_DB, many.side(MORE_WORKERS), peer.side("django-tasks-db"))
        run.compare(WITH_KEYS, many.side("with keys", keys=KEYS), many.side("without"))


@contextmanager
def _ours(server: MySQLServer, proxy: Agent, workers: int) -> Iterator[_Running]:
    with run_folder() as folder, ExitStack() as stack:
        system = embedded_on(server, folder)
        system.environ["ORBIT_RECEIVER_DSN"] = system.dsn.with_host(**proxy.call("address")).render()
        for _ in range(workers):
            stack.enter_context(system.worker(APP))
        with system.agent(
            SENDER,
            ORBIT_RECEIVER_DSN=system.another_account().render(),
            DJANGO_SETTINGS_MODULE="bench.agents.flows_settings",
        ) as producer:
            yield _Running(system, producer, server.admin.with_database(system.dsn.database), system.dsn.user, _STORED)


@contextmanager
def _tasks_db(run: Run, server: MySQLServer, proxy: Agent, workers: int) -> Iterator[_Running]:
    address = proxy.call("address")
    with (
        run_folder() as folder,
        running_tasks_db(run, server, folder, workers * SLOTS, (address["host"], address["port"])) as system,
    ):
        settings = json.loads(system.environ[DATABASE_VARIABLE])
        host, port = server.admin.hosts[0]
        direct = {DATABASE_VARIABLE: json.dumps(settings | {"HOST": host, "PORT": port})}
        with system.agent(SENDER, "django-tasks-db", **direct) as producer:
            yield _Running(
                system, producer, server.admin.with_database(settings["NAME"]), settings["USER"], _TASKS_DB_STORED
            )


def _count(admin: DSN, query: str) -> int:
    with admin_cursor(admin) as cursor:
        cursor.execute(query)
        ((count,),) = cursor.fetchall()
    return int(count)

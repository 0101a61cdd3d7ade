"""The cost of a task in the usual state of production, in which slots are free and no backlog forms groups.

Empty Celery tasks arrive at random, with exponential gaps that are the same in each round. Their 100 kinds take turns.
Each worker is a `receiver work` with an embedded Orbit and 8 child processes. The peers are django-tasks-db with 8
workers, and `celery worker` with 8 children and Redis as its broker and result backend. Each side has a server of its
own, and has run 100 tasks, or one of each kind, before its first round.

All figures are for one task. A round ends when nothing is left to do: each result is stored and acknowledged, and each
row of the outbox is marked. The queries that wait for this have another account, as the sender has, so their statements
and rows are not counted. The CPU time is that of the workers, with their children and nodes, and of the whole server.
It includes what a worker does at rest, which is a large part at 2 tasks a second. django-tasks-db has no figure for
COMMITs, because most of its writes commit by themselves. "reads" is the sum of MySQL's Handler_read counters. Unlike
the rows examined, it includes each search of an index that finds nothing.

"to start" is the time from just before `.delay()` to the first line of the body, which notes it in a file. "to get"
ends when `.get()` returns, which polls every 50 ms for each fourth task. That case has a Django project on both sides.
A round fails unless each task has run once and has its stored result.

With `--against`, each case compares its subject with the same at that commit. If the commit has no result backend, it
gets django-celery-results, and its samples say so.
"""

from __future__ import annotations

import json
import secrets
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from functools import cached_property, partial
from importlib.metadata import version
from statistics import median, quantiles
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.benchmarks.application import sender
from bench.embedded import running_embedded
from bench.harness.arrivals import waited_ms
from bench.harness.peer import wait_until
from bench.harness.project import OUR_BACKEND, THEIR_BACKEND, backend_facts, manage
from bench.harness.rounds import Run, Sample, Side, limits
from bench.orbit import mysql_settings, run_folder
from bench.peers import DATABASE_VARIABLE, REDIS_VARIABLE
from bench.peers.celery_process import running_celery
from bench.peers.redis import running_redis
from bench.peers.tasks_db import running_tasks_db
from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.server import Database, admin_cursor

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from contextlib import AbstractContextManager

    from pymysql.cursors import Cursor

    from bench.harness.agent import Agent
    from bench.harness.system import System

APP: Final = "bench.peers.celery_steady:app"
SENDER: Final = "steady_producer"
KINDS: Final = 100
RATE: Final = 20
RATES: Final = (2, RATE)
LONG_S: Final = 10
"""The duration of a sample in the cases that have a target for the CPU time."""
SHORT_S: Final = 5
WARM_UP_RATE: Final = 100
PAUSE_S: Final = 1.0
"""The silence before each sample, so that it does not matter what came before."""
FINISH_S: Final = 120
POLL_S: Final = 0.1

_FINISHED: Final = """
    SELECT 1 FROM DUAL
    WHERE NOT EXISTS (SELECT 1 FROM receiver_outbox WHERE state = 'waiting')
    AND NOT EXISTS (SELECT 1 FROM orbit_deliveries WHERE acked_at IS NULL)
    AND %(tasks)s = (
        SELECT COUNT(*) FROM receiver_task_views JOIN receiver_inbox USING (consumer_name, queue_id)
        WHERE state = 'SUCCEEDED' AND event_id = last_event_id
    )
"""
_HAS_VALUES: Final = "AND %(tasks)s = (SELECT COUNT(*) FROM receiver_results WHERE state = 'SUCCESS')"
_TASKS_DB_FINISHED: Final = """
    SELECT COUNT(*) FROM django_tasks_database_dbtaskresult WHERE status = 'SUCCESSFUL' HAVING COUNT(*) = %(tasks)s
"""
_USAGE: Final = """
    SELECT SUM(IF(EVENT_NAME = 'statement/sql/commit', COUNT_STAR, 0)), SUM(COUNT_STAR), SUM(SUM_ROWS_EXAMINED), (
        SELECT SUM(VARIABLE_VALUE) FROM performance_schema.status_by_user
        WHERE USER = %(user)s AND VARIABLE_NAME LIKE 'Handler_read%%'
    )
    FROM performance_schema.events_statements_summary_by_user_by_event_name
    WHERE USER = %(user)s AND EVENT_NAME LIKE 'statement/sql/%%'
"""


class Running(NamedTuple):
    """One side. `finished` is told the number of all tasks so far, and `usage` counts what the workers ask of MySQL."""

    system: System
    producer: Agent
    finished: Callable[[int], bool]
    usage: Callable[[], Counter[str]] = Counter
    backend: str | None = None


class Stream:
    """Sends tasks to one side. The side starts with its first sample, so one that nobody measures costs nothing."""

    def __init__(self, stack: ExitStack, start: Callable[[], AbstractContextManager[Running]], warm_up: int) -> None:
        self._stack, self._start, self._warm_up = stack, start, warm_up
        self._sent = 0

    @cached_property
    def running(self) -> Running:
        """The side, which has opened its connections and run each kind."""
        running = self._stack.enter_context(self._start())
        self._send(running, self._warm_up, WARM_UP_RATE, get=False)
        return running

    def sample(self, tasks: int, rate: float, *, get: bool = False) -> Sample:
        """Measure so many tasks, until nothing is left to do for them."""
        running = self.running
        time.sleep(PAUSE_S)
        usage, cpu = running.usage(), running.system.cpu()
        start_ms, get_ms = self._send(running, tasks, rate, get=get)
        cpu_ms, used = running.system.cpu_ms(cpu, tasks), running.usage() - usage
        values = {unit: count / tasks for unit, count in used.items()}
        values["CPU ms"] = sum(ms for name, ms in cpu_ms.items() if name != SENDER)
        values["p50 ms to start"] = median(start_ms)
        if get:
            values["p50 ms to get"] = median(get_ms)
        p95 = quantiles(start_ms, n=20, method="inclusive")[-1]
        return Sample(values, cpu_ms, {"p95 ms to start": p95} | backend_facts(running.backend))

    def _send(self, running: Running, tasks: int, rate: float, *, get: bool) -> tuple[list[float], list[float]]:
        starts = running.system.folder / f"starts-{self._sent}"
        starts.touch()
        answer = running.producer.call("send", path=str(starts), tasks=tasks, rate=rate, get=get)
        self._sent += tasks
        wait_until(partial(running.finished, self._sent), f"{self._sent} tasks finished", FINISH_S, poll_s=POLL_S)
        return waited_ms(starts, answer["sent"]), answer["get_ms"]


def measure(run: Run) -> None:
    """Compare one worker with the project's limits and with the peers, and then with what an application may add."""
    run.uses("Celery", f"{version('celery')}, task_acks_late=True, prefork")
    one = partial(ours, run)
    with ExitStack() as stack:
        stream = Stream(stack, one, run.scaled(KINDS, least=8))
        subject = Side("Orbit", partial(stream.sample, _tasks(run, RATE, LONG_S), RATE))
        run.compare(f"one worker at {RATE}/s", subject, limits(commits=2.6, statements=24))
    for name, peer in (("django-tasks-db", _tasks_db), ("Celery on Redis", _celery)):
        cases = {f"beside {name} at {rate}/s": rate for rate in RATES}
        _compare(run, cases, {"Orbit": one, name: partial(peer, run)})
    cases = {f"four workers at {rate}/s": rate for rate in RATES}
    _compare(run, cases, {"four workers": partial(one, workers=4), "one worker": one})
    sides = {"200 kinds": partial(one, kinds=200), "one kind": partial(one, kinds=1)}
    _compare(run, {"200 kinds": RATE}, sides, warm_up=200)
    sides = {"result backend": partial(one, backend=OUR_BACKEND), "none": one}
    _compare(run, {"a result backend": RATE}, sides, seconds=LONG_S)
    with_backend = partial(one, backend=OUR_BACKEND)
    sides = {"encrypted": partial(with_backend, encrypted=True), "plain": with_backend}
    _compare(run, {"encryption": RATE}, sides, seconds=LONG_S)
    sides = {
        "result backend": partial(one, backend=OUR_BACKEND, django=True),
        "django-celery-results": partial(one, backend=THEIR_BACKEND),
    }
    _compare(run, {"get": RATE}, sides, get=True)


def _tasks(run: Run, rate: int, seconds: int) -> int:
    return run.scaled(rate * seconds, least=2)


def _compare(
    run: Run,
    cases: dict[str, int],
    sides: Mapping[str, Callable[[], AbstractContextManager[Running]]],
    *,
    seconds: int = SHORT_S,
    warm_up: int = KINDS,
    get: bool = False,
) -> None:
    """Compare two new systems in these cases, each of which has its rate."""
    with ExitStack() as stack:
        streams = {name: Stream(stack, start, run.scaled(warm_up, least=8)) for name, start in sides.items()}
        for case, rate in cases.items():
            tasks = _tasks(run, rate, seconds)
            run.compare(case, *(Side(name, partial(one.sample, tasks, rate, get=get)) for name, one in streams.items()))


@contextmanager
def ours(
    run: Run,
    *,
    workers: int = 1,
    kinds: int = KINDS,
    backend: str | None = None,
    django: bool = False,
    encrypted: bool = False,
) -> Iterator[Running]:
    """Run an embedded Orbit with its workers and its sender."""
    with running_embedded(run) as system, ExitStack() as stack:
        system.environ["BENCH_KINDS"] = str(kinds)
        if backend is not None:
            system.environ["CELERY_RESULT_BACKEND"] = backend
        if encrypted:
            system.environ |= {"RECEIVER_ENCRYPTION_KEYS": secrets.token_urlsafe(32), "RECEIVER_ENCRYPT_ALL": "1"}
        if django or backend == THEIR_BACKEND:
            system.environ["DJANGO_SETTINGS_MODULE"] = "bench.agents.flows_settings"
            manage(system, "migrate")
        producer = stack.enter_context(sender(system, system.server, system.dsn, SENDER))
        for _ in range(workers):
            stack.enter_context(system.worker(APP))
        cursor = stack.enter_context(admin_cursor(system.server.admin.with_database(system.dsn.database)))
        cursor.execute("SET SESSION wait_timeout = 3600")  # it is idle while the other side starts and is measured
        finished = partial(_finds, cursor, _FINISHED if backend in {None, THEIR_BACKEND} else _FINISHED + _HAS_VALUES)
        yield Running(system, producer, finished, partial(_usage, cursor, system.dsn.user), backend)


@contextmanager
def _tasks_db(run: Run) -> Iterator[Running]:
    with run_folder() as folder, mysql_server() as server, running_tasks_db(run, server, folder) as system:
        run.uses("MySQL", mysql_settings(server.admin))
        settings = json.loads(system.environ[DATABASE_VARIABLE])
        database = Database(settings["NAME"], server.admin.with_database(settings["NAME"]))
        own = server.create_account(database, ["ALL PRIVILEGES"])
        variables = {DATABASE_VARIABLE: json.dumps(settings | {"USER": own.user, "PASSWORD": own.password})}
        with system.agent(SENDER, "django-tasks-db", **variables) as producer, admin_cursor(database.admin) as cursor:

            def usage() -> Counter[str]:
                used = _usage(cursor, settings["USER"])
                del used["commits"]
                return used

            yield Running(system, producer, partial(_finds, cursor, _TASKS_DB_FINISHED), usage)


@contextmanager
def _celery(run: Run) -> Iterator[Running]:
    import redis  # the other cases run without it

    with run_folder() as folder, running_redis(run, folder) as system:
        system.environ["BENCH_KINDS"] = str(KINDS)
        with (
            system.agent(SENDER) as producer,
            running_celery(system, APP),
            redis.from_url(f"{system.environ[REDIS_VARIABLE]}/1") as results,
        ):
            yield Running(system, producer, lambda tasks: results.dbsize() == tasks)


def _finds(cursor: Cursor, query: str, tasks: int) -> bool:
    return bool(cursor.execute(query, {"tasks": tasks}))


def _usage(cursor: Cursor, user: str) -> Counter[str]:
    cursor.execute(_USAGE, {"user": user})
    (counts,) = cursor.fetchall()
    return Counter(dict(zip(("commits", "statements", "rows examined", "reads"), map(int, counts), strict=True)))

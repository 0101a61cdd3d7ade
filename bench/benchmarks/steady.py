"""The cost of a task in the usual state of production, in which slots are free and no backlog forms groups.

Empty Celery tasks arrive at random, with exponential gaps that are the same in each round. Their 100 kinds take turns.
The worker is a `receiver work` with an embedded Orbit, our result backend and 8 child processes. The peer is `celery
worker` with 8 children, and Redis as its broker and result backend. Each side has a server of its own, and has run one
task of each kind before its first round.

All figures are for one task. A round ends when nothing is left to do: each result is stored and acknowledged, and each
row of the outbox is marked. The queries that wait for this have another account, as the sender has, so their statements
are not counted. The CPU time is that of the worker, with its children and its node, and of the whole server. It
includes what a worker does at rest, which is a large part at 2 tasks a second.

"to start" is the time from just before `.delay()` to the first line of the body, which notes it in a file. "to get"
ends when `.get()` returns, which polls every 50 ms for each fourth task. That case has a Django project on both sides.
A round fails unless each task has run once and has its stored result.
"""

from __future__ import annotations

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
from bench.harness.arrivals import KINDS, waited_ms
from bench.harness.peer import wait_until
from bench.harness.project import OUR_BACKEND, THEIR_BACKEND, manage
from bench.harness.rounds import Run, Sample, Side
from bench.orbit import run_folder
from bench.peers import REDIS_VARIABLE
from bench.peers.celery_process import running_celery
from bench.peers.redis import running_redis
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager

    from pymysql.cursors import Cursor

    from bench.harness.agent import Agent
    from bench.harness.system import System

APP: Final = "bench.peers.celery_steady:app"
SENDER: Final = "steady_producer"
RATE: Final = 20
SAMPLE_S: Final = 8
WARM_UP_RATE: Final = 100
PAUSE_S: Final = 1.0
"""The silence before each sample, so that it does not matter what came before."""
FINISH_S: Final = 120
POLL_S: Final = 0.1
CPU: Final = "CPU ms"
TO_START: Final = "p50 ms to start"
TO_GET: Final = "p50 ms to get"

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


class Running(NamedTuple):
    """One side. `finished` is told the number of all tasks so far, and `statements` counts those of the worker."""

    system: System
    producer: Agent
    finished: Callable[[int], bool]
    statements: Callable[[], Counter[str]] = Counter


class Stream:
    """Sends tasks to one side. The side starts with its first sample, so one that nobody measures costs nothing."""

    def __init__(self, run: Run, stack: ExitStack, start: Callable[[Run], AbstractContextManager[Running]]) -> None:
        self._run, self._stack, self._start = run, stack, start
        self._sent = 0

    @cached_property
    def _running(self) -> Running:
        """The side, which has opened its connections and run each kind."""
        running = self._stack.enter_context(self._start(self._run))
        self._send(running, self._run.scaled(KINDS, least=8), WARM_UP_RATE, get=False)
        return running

    def side(self, name: str, *units: str, rate: int = RATE) -> Side:
        """This stream at one rate. With `units`, only these are shown."""

        def measure() -> Sample:
            sample = self._sample(self._run.scaled(rate * SAMPLE_S, least=2), rate, get=TO_GET in units)
            return sample.only(*units) if units else sample

        return Side(name, measure)

    def _sample(self, tasks: int, rate: float, *, get: bool) -> Sample:
        """Measure so many tasks, until nothing is left to do for them."""
        running = self._running
        time.sleep(PAUSE_S)
        before, cpu = running.statements(), running.system.cpu()
        start_ms, get_ms = self._send(running, tasks, rate, get=get)
        cpu_ms, used = running.system.cpu_ms(cpu, tasks), running.statements() - before
        values = {TO_START: median(start_ms), CPU: sum(ms for name, ms in cpu_ms.items() if name != SENDER)}
        if "mysqld" in cpu_ms:
            values["MySQL's CPU ms"] = cpu_ms["mysqld"]
        if used:
            values |= {"statements": used.total() / tasks, "commits": used["commit"] / tasks}
        if get:
            values[TO_GET] = median(get_ms)
        return Sample(values, cpu_ms, {"p95 ms to start": quantiles(start_ms, n=20, method="inclusive")[-1]})

    def _send(self, running: Running, tasks: int, rate: float, *, get: bool) -> tuple[list[float], list[float]]:
        starts = running.system.folder / f"starts-{self._sent}"
        starts.touch()
        answer = running.producer.call("send", path=str(starts), tasks=tasks, rate=rate, get=get)
        self._sent += tasks
        wait_until(partial(running.finished, self._sent), f"{self._sent} tasks finished", FINISH_S, poll_s=POLL_S)
        return waited_ms(starts, answer["sent"]), answer["get_ms"]


def measure(run: Run) -> None:
    """Compare with Celery on Redis, and then with what an application may choose."""
    run.uses("Celery", f"{version('celery')}, task_acks_late=True, prefork")
    with ExitStack() as stack:
        ours, theirs = Stream(run, stack, _ours), Stream(run, stack, _celery)
        run.compare(f"beside Celery on Redis at {RATE}/s", ours.side("Orbit"), theirs.side("Celery"))
        run.compare(
            "beside Celery on Redis at 2/s",
            ours.side("Orbit", TO_START, CPU, rate=2),
            theirs.side("Celery", TO_START, CPU, rate=2),
        )
        encrypted = Stream(run, stack, partial(_ours, encrypted=True))
        run.compare("encryption", encrypted.side("encrypted", CPU), ours.side("plain", CPU))
    with ExitStack() as stack:
        ours = Stream(run, stack, partial(_ours, django=True))
        theirs = Stream(run, stack, partial(_ours, django=True, backend=THEIR_BACKEND))
        run.compare("get", ours.side("our result backend", TO_GET), theirs.side("django-celery-results", TO_GET))


@contextmanager
def _ours(run: Run, *, backend: str = OUR_BACKEND, django: bool = False, encrypted: bool = False) -> Iterator[Running]:
    """Run an embedded Orbit with its worker and its sender."""
    with running_embedded(run) as system:
        system.environ["CELERY_RESULT_BACKEND"] = backend
        if encrypted:
            system.environ |= {"RECEIVER_ENCRYPTION_KEYS": secrets.token_urlsafe(32), "RECEIVER_ENCRYPT_ALL": "1"}
        if django:
            system.environ["DJANGO_SETTINGS_MODULE"] = "bench.agents.flows_settings"
            manage(system, "migrate")
        with (
            sender(system, system.server, system.dsn, SENDER) as producer,
            system.worker(APP),
            admin_cursor(system.server.admin.with_database(system.dsn.database)) as cursor,
        ):
            cursor.execute("SET SESSION wait_timeout = 3600")  # it is idle while the other side starts and is measured
            query = _FINISHED + _HAS_VALUES if backend == OUR_BACKEND else _FINISHED
            yield Running(system, producer, partial(_finds, cursor, query), system.statements)


@contextmanager
def _celery(run: Run) -> Iterator[Running]:
    import redis  # the other cases run without it

    with (
        run_folder() as folder,
        running_redis(run, folder) as system,
        system.agent(SENDER) as producer,
        running_celery(system, APP),
        redis.from_url(f"{system.environ[REDIS_VARIABLE]}/1") as results,
    ):
        yield Running(system, producer, lambda tasks: results.dbsize() == tasks)


def _finds(cursor: Cursor, query: str, tasks: int) -> bool:
    return bool(cursor.execute(query, {"tasks": tasks}))

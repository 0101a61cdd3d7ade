"""Flows of empty tasks in a Django project, from the first submission until the application reads the last result.

Each side is one `receiver work` with an embedded Orbit and 8 child processes. Our result backend is compared with
django-celery-results, on a MySQL server of its own with the same settings. Statements and commits are those of the
worker, without those of the application that sends the flow and polls for its result. With `--against`, a commit
that has no result backend gets django-celery-results, and its samples say so.

A large join is compared with one of a tenth of its size, so a ratio of 10 means that a member costs the same in both.
Each gets a new worker, because a process keeps the memory that it has once needed. The peak is the largest proportional
set size (PSS) of the worker with its children and its node, which is read twice a second.

What a chain stores is the length of its values in all columns. Its samples also name the largest columns, and have the
growth of the tables with their indexes, which is in whole pages.
"""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from functools import partial
from importlib.metadata import version
from typing import TYPE_CHECKING, Final

from bench.benchmarks.application import sender
from bench.embedded import Embedded, running_embedded
from bench.harness.meters import pss_mib, table_bytes
from bench.harness.project import OUR_BACKEND, THEIR_BACKEND, backend_facts, manage
from bench.harness.rounds import Run, Sample, Side
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.agent import Agent
    from orbit.mysql.dsn import DSN

APP: Final = "bench.agents.flows:app"
CHORD: Final = "a chord of 300"
CHAIN: Final = "a step of a chain"
STORED: Final = "a chain, 200 steps beside 20"
JOINS: Final = {"after, 10,000 beside 1,000": "after", "a chord, 10,000 beside 1,000": "chord"}
WARM_UP: Final = 16
"""So many tasks reach each child, and open the connections."""
MEMORY_S: Final = 0.5


def measure(run: Run) -> None:
    """Compare both backends, and both sizes of each kind of join."""
    run.uses("Celery", f"{version('celery')}, prefork")
    with _project(run, OUR_BACKEND) as ours:
        if run.wants(CHORD, CHAIN):
            run.uses("django-celery-results", f"{version('django-celery-results')}, CONN_MAX_AGE=None, PyMySQL")
            with _project(run, THEIR_BACKEND) as theirs, _working(*ours, "chord"), _working(*theirs, "chord"):
                sides = {"Backend": ours, "django-celery-results": theirs}
                for case, kind, tasks in ((CHORD, "chord", run.scaled(300)), (CHAIN, "chain", run.scaled(30, least=2))):
                    run.compare(
                        case, *(Side(name, partial(_speed, *side, kind, tasks)) for name, side in sides.items())
                    )
        if run.wants(STORED):
            with _working(*ours, "chord"):
                lengths = [factor * run.scaled(20, least=2) for factor in (10, 1)]
                run.compare(STORED, *(Side(f"{steps} steps", partial(_stored, *ours, steps)) for steps in lengths))
        sizes = [factor * run.scaled(1_000) for factor in (10, 1)]
        for case, kind in JOINS.items():
            run.compare(case, *(Side(f"{size:,}", partial(_join, *ours, kind, size)) for size in sizes))


@contextmanager
def _project(run: Run, backend: str) -> Iterator[tuple[Embedded, Agent]]:
    """Yield a migrated project with this result backend, and its application."""
    with running_embedded(run) as system:
        system.environ |= {"DJANGO_SETTINGS_MODULE": "bench.agents.flows_settings", "CELERY_RESULT_BACKEND": backend}
        manage(system, "migrate")
        with sender(system, system.server, system.dsn, "flows") as producer:
            yield system, producer


@contextmanager
def _working(system: Embedded, producer: Agent, kind: str) -> Iterator[None]:
    with system.worker(APP):
        producer.call("run", kind=kind, tasks=WARM_UP)
        yield


def _speed(system: Embedded, producer: Agent, kind: str, tasks: int) -> Sample:
    """A chord's time is that of the whole, and a chain's that of one step. Counts are those of one task."""
    statements, cpu = system.statements(), system.cpu()
    seconds = producer.call("run", kind=kind, tasks=tasks)["seconds"]
    used = system.statements() - statements
    return Sample(
        {"ms": seconds * 1000 / (tasks if kind == "chain" else 1)},
        system.cpu_ms(cpu, tasks),
        {"statements": used.total() / tasks, "commits": used["commit"] / tasks}
        | backend_facts(system.environ["CELERY_RESULT_BACKEND"]),
    )


def _stored(system: Embedded, producer: Agent, steps: int) -> Sample:
    admin = system.server.admin.with_database(system.dsn.database)
    tables, columns = table_bytes(admin, admin.database), _column_bytes(admin)
    speed = _speed(system, producer, "chain", steps)
    tables, columns = table_bytes(admin, admin.database) - tables, _column_bytes(admin) - columns
    largest = {f"MB in {column}": size / 1e6 for column, size in columns.most_common(6)}
    facts = {**speed.facts, "MB in tables": tables.total() / 1e6, **largest}
    return Sample({"MB": columns.total() / 1e6}, speed.cpu_ms, facts)


def _column_bytes(dsn: DSN) -> Counter[str]:
    """The length of all values of each `table.column` in a database. Unlike a table's size, this is exact."""
    sizes: Counter[str] = Counter()
    with admin_cursor(dsn) as cursor:
        cursor.execute("SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = DATABASE()")
        for table, column in cursor.fetchall():
            cursor.execute(f"SELECT COALESCE(SUM(LENGTH(`{column}`)), 0) FROM `{table}`")
            sizes[f"{table}.{column}"] = int(cursor.fetchall()[0][0])
    return sizes


def _join(system: Embedded, producer: Agent, kind: str, tasks: int) -> Sample:
    with _working(system, producer, kind), ThreadPoolExecutor(1) as pool:
        worker, peak_mib = {"receiver": system.processes["receiver"]}, 0.0
        measuring = pool.submit(_speed, system, producer, kind, tasks)
        while not (peak_mib and measuring.done()):
            wait([measuring], MEMORY_S)
            peak_mib = max(peak_mib, *pss_mib(worker).values())
        speed = measuring.result()
    return Sample({**speed.values, "peak worker MiB": peak_mib}, speed.cpu_ms, speed.facts)

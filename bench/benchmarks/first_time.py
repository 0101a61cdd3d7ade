"""A new message that inserts one row with Django: with `first_time`, without a check, and with `get_or_create`.

The keys are random UUIDs. Messages follow each other on one connection, so the rate shows every wait for MySQL.

The Celery task has late acknowledgements and stores no result, and its two children keep their connections. Its CPU
time is that of the worker with its children, of Redis and of MySQL, but not that of the sender.

A table of five million keys is compared with a new one on the same server. MySQL's default buffer pool holds a small
part of it. Nearly each new key then changes another page, which MySQL can write after the round. So its CPU time lasts
until all pages are written, while the rate ends with the last COMMIT.
"""

from __future__ import annotations

import time
from functools import partial
from importlib.metadata import version
from typing import Final

from bench.harness.rounds import Run, Side
from bench.messages import Project
from bench.orbit import mysql_settings, run_folder
from bench.peers.redis import running_redis
from orbit.sandbox import mysql_server

ROUNDS: Final = 5
WARM_UP: Final = 100
REFERENCES: Final = {"beside no check": "without", "beside get_or_create": "get_or_create"}
TASK: Final = "a Celery task"
MANY_KEYS: Final = "five million keys"


def measure(run: Run) -> None:
    """Compare. The server is the benchmark's own, because its CPU time counts and its settings change."""
    with run_folder() as folder, mysql_server(own=True) as server:
        run.uses("MySQL", mysql_settings(server.admin))
        run.uses("Django", f"{version('Django')} with PyMySQL")
        if run.wants(*REFERENCES):
            _compare_checks(run, Project(server, folder))
        if run.wants(TASK):
            _compare_tasks(run, Project(server, folder))
        if run.wants(MANY_KEYS):
            _compare_sizes(run, full=Project(server, folder), new=Project(server, folder))


def _compare_checks(run: Run, project: Project) -> None:
    messages = run.scaled(1_000, least=20)
    with project.agent("first_time") as agent:
        for way in ("first_time", *REFERENCES.values()):
            project.messages(agent, way, WARM_UP)
        for case, reference in REFERENCES.items():
            sides = (Side(way, partial(project.messages, agent, way, messages)) for way in ("first_time", reference))
            run.compare(case, *sides)


def _compare_tasks(run: Run, project: Project) -> None:
    run.uses("Celery", f"{version('celery')}, task_acks_late=True, prefork")
    ways, tasks = ("first_time", "without"), run.scaled(600, least=100)
    with running_redis(run, project.folder) as redis, project.celery_on(redis) as sender:
        for way in ways:
            project.tasks(sender, way, WARM_UP)
        run.compare(TASK, *(Side(way, partial(project.tasks, sender, way, tasks)) for way in ways))


def _compare_sizes(run: Run, *, full: Project, new: Project) -> None:
    keys, messages = run.scaled(5_000_000, least=1_000), run.scaled(1_000, least=20)
    begun = time.monotonic()
    table_bytes = full.fill(keys)
    run.say(f"{keys} keys in {time.monotonic() - begun:.0f} s")
    run.uses("Many keys", f"{keys:,} in {table_bytes / 1e9:.1f} GB with their index")
    with full.agent("first_time") as of_full, new.agent("first_time") as of_new:
        sides = (
            Side("full table", partial(full.messages_with_pages, of_full, messages)),
            Side("new table", partial(new.messages_with_pages, of_new, messages)),
        )
        for side in sides:
            side.measure()  # reads the upper levels of the indexes
        run.compare(MANY_KEYS, *sides)

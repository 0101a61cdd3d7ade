"""The Celery application of `once`, in a Django project. Its broker is Redis if a variable names one, or else Orbit."""

from __future__ import annotations

import json
import os
import resource
import time
from functools import partial
from pathlib import Path
from typing import Any

import celery
from django.db import connection, transaction

import receiver
from bench.harness.arrivals import note_start
from bench.peers import REDIS_VARIABLE

app = celery.Celery("bench")
# Whatever CONN_MAX_AGE says, Celery would connect again for each task without CELERY_DB_REUSE_MAX.
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, worker_concurrency=8, CELERY_DB_REUSE_MAX=10**9)
if server := os.environ.get(REDIS_VARIABLE):
    app.conf.update(broker_url=server)
else:
    app.conf.update(broker_transport="receiver.celery:Transport")


def credit(path: str, batch: int, number: int) -> None:
    """Insert one row, and note the time of its COMMIT in a file."""
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO credits (batch, number) VALUES (%s, %s)", [batch, number])
    transaction.on_commit(partial(note_start, path, number), robust=True)


def _credit_if_new(path: str, batch: int, number: int) -> None:
    with transaction.atomic():
        if receiver.first_time(source="credits", key=f"{batch}-{number}"):
            credit(path, batch, number)


def _steps(task: Any, path: str, count: int) -> None:
    """Run empty steps, and skip them in a retry. Each run adds a line with its cost to a file."""
    begun, peak_kib = time.monotonic(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    for number in range(count):
        receiver.once(abs, key=number)(number)
    grown_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - peak_kib
    cost = {"ms": (time.monotonic() - begun) * 1000, "MiB": grown_kib / 1024}
    with Path(path).open("a", encoding="utf-8") as costs:
        costs.write(json.dumps(cost) + "\n")
    if not task.request.retries:
        raise task.retry(countdown=0)


TASKS = {
    "once": app.task(name="once")(receiver.once(credit)),
    "first_time": app.task(name="first_time")(_credit_if_new),
    "atomic": app.task(name="atomic")(transaction.atomic(credit)),
    "steps": app.task(name="steps", bind=True)(_steps),
}

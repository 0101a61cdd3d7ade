"""The Celery application of both sides, with the tasks of the mix. Only the places of tasks and results differ."""

from __future__ import annotations

import os

import celery

from bench.harness.mix import KINDS
from bench.peers import REDIS_VARIABLE

app = celery.Celery("bench")
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, worker_concurrency=8)
if server := os.environ.get(REDIS_VARIABLE):
    app.conf.update(broker_url=f"{server}/0", result_backend=f"{server}/1")
else:
    # The receiver stores each return value in the application's database, so a result backend would store it twice.
    app.conf.update(broker_transport="receiver.celery:Transport")

TASKS = {name: app.task(name=name)(function) for name, function in KINDS.items()}

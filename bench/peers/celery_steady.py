"""The Celery application of all sides of `steady`. Its variables say where tasks and results go."""

from __future__ import annotations

import os

import celery

from bench.harness.arrivals import KINDS, note_start
from bench.peers import REDIS_VARIABLE

app = celery.Celery("bench")
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, worker_concurrency=8)
if server := os.environ.get(REDIS_VARIABLE):
    app.conf.update(broker_url=f"{server}/0", result_backend=f"{server}/1")
else:
    app.conf.update(broker_transport="receiver.celery:Transport")  # Celery itself reads CELERY_RESULT_BACKEND

TASKS = [app.task(name=f"empty.{kind}")(note_start) for kind in range(KINDS)]

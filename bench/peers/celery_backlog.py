"""The Celery application of `distance`."""

from __future__ import annotations

import celery

from bench.harness.backlog import KINDS, SLOTS, nap

app = celery.Celery("bench")
app.conf.update(
    broker_transport="receiver.celery:Transport",
    result_backend="receiver.celery:Backend",
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    worker_concurrency=SLOTS,
)

TASKS = [app.task(name=f"nap.{kind}")(nap) for kind in range(KINDS)]

"""Celery's application for its producer and its worker. With these settings, no task is lost when a worker dies."""

from __future__ import annotations

import os
import time
from typing import Final

import celery

from bench.peers import REDIS_VARIABLE

_SERVER: Final = os.environ[REDIS_VARIABLE]
RESULTS: Final = f"{_SERVER}/1"
"""A Redis database that only has results."""

app = celery.Celery("bench", broker=f"{_SERVER}/0", backend=RESULTS)
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)


def _handle(payload: dict[str, float]) -> float:
    return (time.monotonic() - payload["at"]) * 1000


handle = app.task(name="bench")(_handle)
"""Do nothing. Return the milliseconds since the submission."""

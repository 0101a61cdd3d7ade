"""Tell by facts that a system has nothing left to do, so that a canvas that hangs costs no timeout."""

from collections import Counter
from contextlib import contextmanager

from celery import signals
from django.db import connection

from tests.support.canvases.app import app
from tests.support.celery_compared.broker import ON_OUTBOX
from tests.support.celery_compared.workers import wait_for_broadcasts
from tests.support.processes.waiting import DEADLINE_S, wait_until

WORKER_NAME = "worker"
BATCH_S = 180

# One statement reads one snapshot, and work only leaves one of these tables once it is in the next.
_UNDER_WAY = """
    SELECT EXISTS (SELECT 1 FROM receiver_outbox WHERE state = 'waiting')
        OR EXISTS (SELECT 1 FROM orbit_tasks WHERE state IN ('WAITING', 'LEASED', 'RUNNING'))
        OR EXISTS (SELECT 1 FROM orbit_deliveries WHERE state IN ('PENDING', 'LEASED'))
"""

_sent = Counter()


def wait_until_idle():
    wait_until(_is_outbox_idle if ON_OUTBOX else _is_redis_idle, "the worker to become idle", deadline_s=BATCH_S)


def _is_outbox_idle():
    with connection.cursor() as cursor:
        cursor.execute(_UNDER_WAY)
        return not cursor.fetchone()[0]


def _is_redis_idle():
    """The queue keeps its order, so it is empty if the worker has sent nothing between two probes."""
    before = _probe()
    wait_for_broadcasts(WORKER_NAME)
    return _probe() == before


def _probe():
    result = count_sent.delay()
    wait_until(result.ready, "Celery's worker to answer", deadline_s=2 * DEADLINE_S)
    return result.result


@contextmanager
def celery_paused():
    """Keep Celery's worker from racing with the sender. Ours runs on, because no race may change its outcomes."""
    if not ON_OUTBOX:
        pause.delay()
    yield
    if not ON_OUTBOX:
        app.backend.client.rpush("resume", 1)


@app.task
def pause():
    wait_until(lambda: app.backend.client.lpop("resume"), "the sender", deadline_s=BATCH_S)


@app.task
def count_sent():
    return _sent.total()


@signals.after_task_publish.connect
def _count(sender, **_):
    _sent[sender] += 1

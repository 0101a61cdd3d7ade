"""The same work as a task of Celery, of the app, and of `django.tasks`."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded
from django.db import connection, transaction
from django_tasks import task

from receiver import once
from receiver.django import app
from tests.support.django_once.points import Points

celery = Celery("site")
celery.config_from_object("django.conf:settings", namespace="CELERY")
points = Points(Path(os.environ["SITE_FOLDER"]))

TOTAL = -1
"""The step of the row with which an import ends."""


def write(name, step, value=0):
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO written VALUES (%s, %s, %s, %s)", [name, step, value, os.environ["SITE_WORKER"]])


def save(name, step=0, seconds=0):
    write(name, step)
    transaction.on_commit(partial(points.reach, f"{name}.{step}.committed"), robust=True)
    points.reach(f"{name}.{step}")
    time.sleep(seconds)
    return step


def as_step(function, key):
    """The mutant is what an application would write without `once`."""
    return transaction.atomic(function) if "SITE_MUTANT" in os.environ else once(function, key=key)


def import_steps(name, count, seconds=0):
    """The total shows that a skipped step has returned its value."""
    total = sum(as_step(save, step)(name, step, seconds) for step in range(count))
    as_step(write, "total")(name, TOTAL, total)


whole = celery.task(name="whole")(once(save))
celery_steps = celery.task(name="steps", acks_late=True)(import_steps)


@celery.task(name="in_thread")
def in_thread(name):
    with ThreadPoolExecutor(1) as threads:
        threads.submit(once(save), name).result()


@celery.task(name="retrying", bind=True)
@once
def retrying(self, name):
    save(name, self.request.retries)
    if not self.request.retries:
        raise self.retry(countdown=0)


@celery.task(name="notifying")
def notifying(name):
    def save_and_notify():
        write(name, 0)
        transaction.on_commit(partial(points.reach, f"{name}.callback"))

    once(save_and_notify, key=0)()
    once(write, key="total")(name, TOTAL)


@celery.task(name="watched", acks_late=True)
def watched(name):
    points.reach(f"{name}.process.{os.getpid()}")
    try:
        once(save)(name)
    finally:
        points.reach(f"{name}.ended")


@celery.task(name="limited", soft_time_limit=1)
def limited(name):
    try:
        once(write)(name, 0)
        time.sleep(5)
    except SoftTimeLimitExceeded:
        once(write, key="total")(name, TOTAL)


@app.task("app_steps", idempotent=True, max_attempts=100, timeout_s=3600, attempt_timeout_s=600)
def app_steps(arguments: list) -> None:
    import_steps(*arguments)


@task
def django_steps(*arguments):
    import_steps(*arguments)


def send_steps(kind, *arguments, repeats=True):
    """Without `repeats`, the first exception ends the task, as it always does in Celery."""
    if kind == "celery":
        celery_steps.delay(*arguments)
    elif kind == "app":
        app_steps.submit(list(arguments), **({} if repeats else {"max_attempts": 1}))
    else:
        django_steps.using(backend="default" if repeats else "single").enqueue(*arguments)

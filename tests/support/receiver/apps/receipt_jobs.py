"""A Celery app whose tasks have `once` steps, for the fixture `desk`. Each step adds a row to `notes`."""

import os
import time
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path

from celery import Celery
from celery.exceptions import Reject

from receiver import once
from receiver.celery import app_of
from tests.support.receiver.fixtures.process import ReceiverProcess, message

celery = Celery(
    "receipts",
    broker_transport="receiver.celery:Transport",
    result_backend="receiver.celery:Backend",
    set_as_current=False,
)


@asynccontextmanager
async def working(desk, app=f"{__name__}:celery"):
    arguments = ("work", app, "-c", "4", "-Q", "celery,default")
    async with ReceiverProcess(*arguments, variables=desk.variables) as worker:
        await worker.logged(message("working"))
        yield worker


def _step(word, number=0):
    """Django is only configured here, because the tests' own process imports this module too."""
    from django.conf import settings
    from django.db import connection

    from tests.support.django_site.settings import DATABASES

    if not settings.configured:
        settings.configure(DATABASES=DATABASES)

    @once(**{} if number is None else {"key": number})
    def write():
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO notes (task_key, said) VALUES (%s, %s)", (word, number))

    write()


def _is_broken():
    return Path(os.environ["BROKEN"]).exists()


def _step_until_repaired(word):
    for number in count():
        _step(word, number)
        if not _is_broken():
            return
        time.sleep(0.05)


@celery.task(name="receipts.load", bind=True, shared=False)
def load(self, word, then=None, padding=""):
    _step(word)
    if then == "retry" and not self.request.retries:
        raise self.retry(countdown=0, queue="unserved")
    if then == "fail" and _is_broken():
        raise LookupError(word)
    if then == "crash":
        os._exit(1)


@celery.task(name="receipts.gains_key", bind=True, shared=False)
def gains_key(self, word):
    _step(word, self.request.retries or None)
    raise self.retry(countdown=0)


@celery.task(name="receipts.endless", acks_late=True, shared=False)
def endless(word, padding=""):
    _step_until_repaired(word)


@celery.task(name="receipts.reject", acks_late=True, shared=False)
def reject():
    if _is_broken():
        Path(os.environ["BROKEN"]).unlink()
        raise Reject(requeue=True)


@app_of(celery).task("receipts.book")
def book(word: str) -> None:
    _step(word)


@app_of(celery).task("receipts.endless_in_app", idempotent=True, max_attempts=5)
def endless_in_app(word: str) -> None:
    _step_until_repaired(word)

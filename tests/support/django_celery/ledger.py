"""Tasks that add a row to `ledger`. They have `exactly_once`, or `@once` after the deploy that sets USES_ONCE."""

import os
import time

from django.conf import settings
from django.db import connection

from receiver import once
from receiver.celery import app_of
from tests.support.django_celery.tasks import app

USES_ONCE = getattr(settings, "USES_ONCE", False)
transactional = once if USES_ONCE else lambda function: function


def write(word, seconds):
    time.sleep(seconds)
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO ledger (word, uses_once) VALUES (%s, %s)", [word, USES_ONCE])
    if word.startswith("dying") and USES_ONCE:
        connection.on_commit(lambda: os._exit(1), robust=True)  # robust, or it would stop for a review


@app.task(name="credit", queue="credits", exactly_once=not USES_ONCE)
@transactional
def credit(word, seconds=0):
    write(word, seconds)


@app_of(app).task("app.credit", queue_name="credits", exactly_once=not USES_ONCE)
@transactional
def app_credit(order: tuple[str, float]):
    write(*order)


@app.task(name="step", queue="other")
def step(word):
    write(word, 0)


@app_of(app).task("app.step", queue_name="other")
def app_step(word: str):
    write(word, 0)

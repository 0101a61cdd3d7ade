"""Adds tasks to `failing_jobs` whose results cannot be stored while the file `BROKEN` exists."""

import os
from pathlib import Path

from receiver.celery import app_of, on_success
from receiver.core.handler.function import UserFunction
from tests.support.receiver.celery_apps.failing_jobs import celery, task
from tests.support.wire.hand_backs import hand_back

APP = f"{__name__}:celery"
_VERSIONS = "celery"
"""Only with this tag does the quarantine keep the message of an exception."""

app = app_of(celery)


class KeyMissing(Exception):
    """It has nothing to do with encryption."""


def _is_broken():
    return Path(os.environ["BROKEN"]).exists()


@app.task("shop.book")
def book(word: str, context):
    """End as an `exactly_once` task has in releases up to 0.14.0."""
    return hand_back(context.task_id, _VERSIONS, word)


def _body(tx, event):
    """Leave what the receivers of those releases have stored for a hand-back."""
    tx.execute("INSERT INTO notes (task_key, said) VALUES (:word, 'booked')", {"word": event.key})
    if _is_broken():
        raise LookupError(f"no wallet {event.key}")


app.add_resubmission(book.name, _VERSIONS, UserFunction(_body))


@task
def knock(door):
    return door


@on_success(knock)
def _open(tx, event, door):
    if _is_broken():
        raise KeyMissing(door)

"""A Celery app with our result backend, whose tasks act as their arguments say.

A task notes its `word` in the file SITE_CALLS, with the value that it was given. Each call then does the next of its
`acts`, or the last one again. A task waits until a test has noted the word `WORD:go`.
"""

import json
import os
import signal
import time
from pathlib import Path

from celery import Celery, Task, signals
from django.db import connection
from sqlalchemy import text

from receiver.celery import on_success

app = Celery(
    "ends",
    broker_transport="receiver.celery:Transport",
    result_backend="receiver.celery:Backend",
    set_as_current=False,
)


def note(word, value=None):
    with Path(os.environ["SITE_CALLS"]).open("a") as calls:
        calls.write(json.dumps([word, value]) + "\n")


def noted(word):
    """Return the values with which a word was noted."""
    lines = Path(os.environ["SITE_CALLS"]).read_text().split("\n")[:-1]  # the last one may not be whole yet
    return [value for one, value in map(json.loads, lines) if one == word]


def _wait(word):
    note(f"{word}:waits")
    while not noted(f"{word}:go"):
        time.sleep(0.02)


class Acting(Task):
    def on_success(self, _value, _task_id, _args, kwargs):
        if self.request.get("act") == "wait in a hook":
            _wait(kwargs["word"])


@signals.task_postrun.connect
def _die_when_celery_has_finished(task, kwargs, state, **_):
    if task.app is app and "die" in task.request.get("act", "").split(", "):
        note(f"{kwargs['word']}:died", state)
        os.kill(os.getpid(), signal.SIGKILL)


def _act(task, given=None, *, word, acts=("return",)):
    task.request.act = acts[min(len(noted(word)), len(acts) - 1)]
    note(word, given)
    for act in task.request.act.split(", "):
        match act:
            case "wait":
                _wait(word)
            case "update":
                task.update_state(state="PROGRESS")
                note(f"{word}:updated")
            case "raise":
                raise ValueError(word)
            case "retry":
                raise task.retry(countdown=0)
            case "replace":
                return task.replace(plain.s(word=f"{word}:replacement"))
    return word


def _define(name, **options):
    return app.task(name=f"ends.{name}", bind=True, shared=False, **options)(_act)


plain = _define("plain", base=Acting)
late = _define("late", acks_late=True)
watched = _define("watched")
once = _define("once", exactly_once=True)


@on_success(watched)
def keep(tx, event, result):
    tx.execute(text("INSERT INTO kept VALUES (:id, :value)"), {"id": event.labels["id"], "value": result})


@app.task(name="ends.refund", shared=False, exactly_once=True)
def refund(request, exc, traceback):
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO kept VALUES (%s, %s)", (request.id, type(exc).__name__))

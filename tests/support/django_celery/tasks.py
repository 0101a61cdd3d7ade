"""Each task notes its call in the file SITE_CALLS. A slow one ends once a test has added the word `go` there."""

import os
import time
from pathlib import Path

from celery import Celery
from django_tasks import task

app = Celery("site")
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.task(name="note")
def note(word):
    with Path(os.environ["SITE_CALLS"]).open("a") as calls:
        calls.write(f"{word} ")


@app.task(name="slow")
def slow(word):
    note(word)
    while "go" not in Path(os.environ["SITE_CALLS"]).read_text().split():
        time.sleep(0.02)


@app.task(name="retried", bind=True)
def retried(self, word):
    slow(word)
    if not self.request.retries:
        raise self.retry(countdown=0)


@app.task(name="large")
def large(length):
    return "x" * length


@task
def enqueued(word):
    note(word)


@task
def enqueuing(word):
    slow(word)
    enqueued.enqueue(f"after-{word}")

"""A Celery app whose tasks take and return large values."""

import os

from celery import Celery

from receiver.celery import on_success
from tests.support.receiver.celery_apps.jobs import note

app = Celery("large", set_as_current=False, broker_transport="receiver.celery:Transport", backend="cache+memory://")
app.conf.update(accept_content=["json", "pickle"], worker_concurrency=1)


@app.task(name="large.measure")
def measure(value):
    return len(value)


@on_success(measure)
def measured(tx, event, length: int):
    note(tx, str(length))


@app.task(name="large.echo", bind=True)
def echo(self, value, retries=0):
    if self.request.retries < retries:
        raise self.retry(countdown=0)
    return value


@app.task(name="large.export", exactly_once=True)
def export(length, _padding=""):
    measure.delay("x" * (length + 1))
    return "x" * length


@app.task(name="large.crash")
def crash(_value):
    os._exit(3)

"""The Celery app that most tests run, without Django. Each task and each result function adds a row to `notes`."""

import asyncio
import os
from ast import literal_eval

from celery import Celery, Task, bootsteps
from celery.exceptions import Ignore

from receiver.celery import on_failure, on_success


class Broken(bootsteps.StartStopStep):
    def start(self, worker):
        raise KeyError


class NeedsPool(bootsteps.StartStopStep):
    requires = ("celery.worker.components:Pool",)


app = Celery("jobs", set_as_current=False)
app.conf.update(result_backend="cache+memory://", worker_concurrency=2, task_routes={"jobs.slow": "slow"})
app.conf.broker_transport = "receiver.celery:Transport"
app.conf.update(literal_eval(os.environ.get("CELERY_JOBS_SETTINGS", "{}")))
if "CELERY_JOBS_STEPS" in os.environ:
    app.steps["worker"] |= {Broken, NeedsPool}
heard = []
"""The successes that a base class was told of."""
UNSTORABLE = 404
"""For this amount, `credit` returns a value that no receipt can have, so that its transaction fails at the end."""


def note(tx, said):
    return tx.execute("INSERT INTO notes (task_key, said) VALUES ('', :said)", {"said": said})


class Hearing(Task):
    def on_success(self, value, *_):
        heard.append(value)


@app.task(name="jobs.add", acks_late=True)
def add(a, b):
    return a + b


@app.task(name="jobs.slow")
def slow():
    return os.getpid()


@app.task(name="[jobs] odd: 北")
def odd():
    return object()


@app.task(name="jobs.credit", exactly_once=True, base=Hearing, bind=True, autoretry_for=(ZeroDivisionError,))
def credit(self, cents, tx=None):
    assert self.request.id
    note(tx, f"credit {cents}")
    add.delay(cents, int(str(cents) == os.environ.get("CELERY_JOBS_CHANGED")))
    if cents < 0:
        raise Ignore
    return object() if cents == UNSTORABLE else cents // cents * cents


@app.task(name="jobs.moody", autoretry_for=(KeyError,), max_retries=1, default_retry_delay=0)
def moody():
    raise KeyError


@app.task(name="jobs.crash")
def crash():
    os._exit(3)


@on_success(add)
def added(tx, event, total: int):
    note(tx, f"added {total}")


@on_failure(moody)
@on_failure(crash)
async def failed(tx, event):
    await note(tx, f"{event.state} {event.error_code}")
    await asyncio.to_thread(slow.delay)

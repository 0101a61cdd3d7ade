"""A Celery app, with Django's settings or without, whose tasks keep using the database."""

import os
import time

from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded

app = Celery(
    "looping",
    broker_transport="receiver.celery:Transport",
    result_backend=os.environ.get("LOOPING_BACKEND", "receiver.celery:Backend"),
)


@app.task(name="looping.length", shared=False)
def length(value):
    return len(value)


@app.task(name="looping.loop", bind=True, shared=False)
def loop(self, what):
    """Repeat a call until a time limit ends the task. Return if the calls alone have lasted far longer."""
    call = {
        "update_state": lambda: self.update_state(state="PROGRESS"),
        "delay": lambda: length.apply_async(("",), countdown=3600),
        "read": lambda: app.AsyncResult("unknown").state,
    }[what]
    limit_s = min(filter(None, self.request.timelimit))
    counted_s = 0.0
    try:
        while counted_s < 3 * limit_s:
            began = time.monotonic()
            call()
            counted_s += min(time.monotonic() - began, 0.1)  # on a busy machine, a call can really stall
    except SoftTimeLimitExceeded:
        call()  # as a task does that saves its progress
        raise
    return "overrun"

"""A Celery app whose task fails, and is retried in the place that its first argument names."""

import os
import signal

from celery import Celery, Task, signals
from celery.exceptions import Reject

app = Celery(
    "retrying",
    broker_transport="receiver.celery:Transport",
    result_backend=os.environ.get("HOOKS_BACKEND"),
    set_as_current=False,
)


class Retrying(Task):
    max_retries = 1
    default_retry_delay = 0

    def on_failure(self, error, _task_id, args, *_):
        if args[0] == "on_failure":
            self.retry(exc=error)

    def after_return(self, state, error, _task_id, args, *_):
        if args[0] == "after_return" and state == "FAILURE":
            self.retry(exc=error)


@signals.task_failure.connect
def _retry_in_signal(sender, exception, args, **_):
    if sender.app is app and args[0] == "task_failure":
        sender.retry(exc=exception)


@app.task(name="retrying.book", base=Retrying, bind=True, shared=False)
def book(self, hook, failures):
    if self.request.retries >= failures:
        return
    if hook in {"body", "rejecting", "hanging"}:
        self.retry(throw=False)
    if hook == "hanging":
        signal.pause()
    raise Reject if hook == "rejecting" else ValueError


@app.task(name="retrying.credit", base=Retrying, bind=True, shared=False, exactly_once=True, throws=(ValueError,))
def credit(self, hook, failures):
    if self.request.retries < failures:
        raise ValueError

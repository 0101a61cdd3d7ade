"""A Celery app whose tasks crash, retry and fail around `exactly_once`.

CELERY_ONCE names a folder for the result backend, and for a journal of what no transaction takes back.
CELERY_ONCE_BACKEND can name another result backend.
"""

import os
import signal
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

from celery import Celery, Task, signals
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded

from orbit.sdk.runner.current import ATTEMPT

FOLDER = Path(os.environ.get("CELERY_ONCE", "."))
app = Celery("once", set_as_current=False, broker_transport="receiver.celery:Transport")
app.conf.result_backend = os.environ.get("CELERY_ONCE_BACKEND") or f"file://{FOLDER.resolve()}"
app.conf.update(worker_concurrency=2, result_chord_retry_interval=0.1)
task = partial(app.task, shared=False)  # or every later app of the process would get these tasks


def note(tx, said):
    tx.execute("INSERT INTO notes (task_key, said) VALUES ('', :said)", {"said": said})


def journal(line):
    with (FOLDER / "journal").open("a") as file:
        file.write(f"{line}\n")


def is_first(name):
    try:
        (FOLDER / f"first-{name}").touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def die_once(name):
    if name.startswith("dies") and is_first(name):
        journal(f"died {name}")
        os.kill(os.getpid(), signal.SIGKILL)


class Telling(Task):
    def on_retry(self, error, _id, args, *_):
        journal(f"on_retry {args[0]} {error!r}")

    def on_failure(self, error, _id, args, *_):
        journal(f"on_failure {args[0]} {error!r}")


class Dying(Task):
    """Dies right after the COMMIT, before Celery has stored or sent anything."""

    def __call__(self, name, *args, **kwargs):
        try:
            return super().__call__(name, *args, **kwargs)
        finally:
            die_once(name)

    def on_replace(self, signature):
        die_once(self.request.args[0])
        return super().on_replace(signature)


@task(name="once.step", acks_late=True, bind=True, max_retries=1, default_retry_delay=0)
def step(self, name, retry=False):
    if retry and not self.request.retries:
        raise self.retry()
    return name


@signals.task_postrun.connect
def die_after_publishing(sender, args, **_):
    if sender.name == step.name:
        die_once(args[0])


@task(name="once.record", exactly_once=True, time_limit=60)
def record(value, word="record", tx=None):
    note(tx, f"{word} {value}")
    return value


@task(name="once.pay", exactly_once=True, bind=True, base=Dying)
def pay(self, name, then="return", tx=None):
    journal(f"called {name}")
    note(tx, f"pay {name}")
    if then == "send":
        record.delay(name, "sent")
    if then == "ignore":
        raise Ignore
    if then == "replace":
        return self.replace(record.s(name, "replacement"))
    if then == "replace and catch":
        with suppress(Ignore):
            self.replace(record.s(name, "replacement"))
    if then == "die":
        die_once(name)
    return name


@task(name="once.limited", exactly_once=True)
def limited(name, tx=None):
    note(tx, f"begun {name}")
    try:
        journal(f"waits {name}")
        if name == "in a statement":
            tx.execute("DO SLEEP(200)")
        time.sleep(200)
    except SoftTimeLimitExceeded:
        if name != "caught":
            raise
        note(tx, "cleaned up")


@task(name="once.alone", exactly_once=True, concurrency_key=lambda account: f"account-{account}")
def alone(account, tx=None):
    journal(f"turn begin {ATTEMPT.get().context.concurrency_key}")
    note(tx, f"alone {account}")
    tx.execute("DO SLEEP(0.3)")
    journal("turn end")


@task(name="once.flaky", exactly_once=True, bind=True, base=Telling, autoretry_for=(KeyError,), throws=(EOFError,))
def flaky(self, name, failures, most, countdown=0, tx=None):
    journal(f"try {name} {self.request.retries} {time.time()}")
    note(tx, f"{name} after {self.request.retries}")
    if name == "expected":
        raise EOFError(name)
    if name == "defect":
        raise ValueError(name)
    if name == "changing":
        raise self.retry(args=("changed", 0, 0), countdown=0)
    if self.request.retries < failures:
        raise self.retry(exc=OSError(name), countdown=countdown, max_retries=most)
    return name


@task(name="once.auto", exactly_once=True, bind=True, autoretry_for=(KeyError,), max_retries=2, default_retry_delay=0)
def auto(self, tx=None):
    journal(f"try auto {self.request.retries}")
    note(tx, "auto")
    raise KeyError("auto")


@task(name="once.rejecting", exactly_once=True, acks_late=True, base=Telling)
def rejecting(name, tx=None):
    note(tx, name)
    if is_first(name):
        journal(f"rejected {name}")
        raise Reject("not yet", requeue=True)


@task(name="once.errback")
def errback(request, error, _traceback):
    journal(f"errback {request.args[:1]} {error!r}")

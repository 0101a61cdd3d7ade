"""A Celery app whose tasks crash, retry and give up around `exactly_once`.

CELERY_ONCE names a folder for the result backend, and for a journal of what no transaction takes back.
"""

import os
import time
from functools import partial
from pathlib import Path

from celery import Celery, Task, signals
from celery.exceptions import Reject

FOLDER = Path(os.environ.get("CELERY_ONCE", "."))
app = Celery("once", set_as_current=False)
app.conf.update(broker_transport="receiver.celery:Transport", result_backend=f"file://{FOLDER.resolve()}")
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


class Telling(Task):
    def on_retry(self, error, _id, args, *_):
        journal(f"on_retry {args[0]} {error!r}")

    def on_failure(self, error, _id, args, *_):
        journal(f"on_failure {args[0]} {error!r}")


@task(name="once.step", acks_late=True, bind=True, max_retries=1, default_retry_delay=0)
def step(self, name, retry=False):
    if retry and not self.request.retries:
        raise self.retry()
    return name


@signals.task_postrun.connect
def die_after_publishing(sender, args, **_):
    if sender.name == step.name and args[0].startswith("dies") and is_first(args[0]):
        journal(f"died {args[0]}")
        os._exit(3)


@task(name="once.record", exactly_once=True, time_limit=60)
def record(value, word="record", tx=None):
    note(tx, f"{word} {value}")
    return value


@task(name="once.alone", exactly_once=True)
def alone(number, tx=None):
    journal("begin")
    tx.execute("DO SLEEP(0.3)")
    journal("end")


@task(name="once.flaky", exactly_once=True, bind=True, base=Telling, autoretry_for=(KeyError,), throws=(EOFError,))
def flaky(self, name, failures, most, countdown=0, tx=None):
    journal(f"try {name} {self.request.retries} {time.time()}")
    note(tx, f"{name} after {self.request.retries}")
    if name == "expected":
        raise EOFError(name)
    if name == "defect":
        raise ValueError(name)
    if name == "changing":
        raise self.retry(args=("changed", 0, 0))
    if self.request.retries < failures:
        raise self.retry(exc=OSError(name), countdown=countdown, max_retries=most)
    return name


@task(name="once.looking", exactly_once=True, base=Telling, throws=(LookupError,))
def looking(tx=None):
    """At first, miss a row once the test says that a backup is being loaded."""
    if is_first("looking"):
        journal("looking")
        while not (FOLDER / "loading").exists():
            time.sleep(0.01)
        raise LookupError
    note(tx, "found")


@task(name="once.auto", exactly_once=True, bind=True, autoretry_for=(KeyError,), max_retries=2)
def auto(self, tx=None):
    journal(f"try auto {self.request.retries}")
    note(tx, "auto")
    raise KeyError("auto")


@task(name="once.rejecting", exactly_once=True, base=Telling)
def rejecting(name, tx=None):
    note(tx, name)
    if is_first(name):
        journal(f"rejected {name}")
        raise Reject("not yet", requeue=True)


@task(name="once.errback")
def errback(request, error, _traceback):
    journal(f"errback {request.args[:1]} {error!r}")


@task(name="once.changing", exactly_once=os.environ.get("CELERY_ONCE_ORDINARY") is None)
def slow(name, tx=None):
    if tx is not None:
        raise TimeoutError
    journal(f"ordinary {name}")
    return name

"""Start `celery worker` or `receiver work`, whichever belongs to this system."""

import json
import os
import sys
import threading
from contextlib import ExitStack, contextmanager

from orbit.sandbox.processes.child import end, spawn
from tests.support.celery_compared.broker import ON_OUTBOX
from tests.support.celery_compared.notes import FOLDER, PATIENCE_S, notes
from tests.support.processes.waiting import wait_until

WITH_DJANGO = "DJANGO_SETTINGS_MODULE" in os.environ
APP = "tests.support.celery_compared.site.app:app" if WITH_DJANGO else "tests.support.celery_compared.app:app"

_STARTING = threading.Semaphore(2)
"""Many programs that start at once would leave MySQL no time to answer."""


@contextmanager
def program(name, *arguments, settings=None):
    """Run Python until the context ends with SIGTERM."""
    environ = os.environ | {"COMPARED_WORKER": name, "COMPARED_SETTINGS": json.dumps(settings or {})}
    with (FOLDER / f"{name}.log").open("wb") as log:
        process = spawn([sys.executable, *arguments], environ=environ, stdout=log, stderr=log, with_group=True)
    try:
        yield process
    finally:
        end(process)


def log_of(name):
    return (FOLDER / f"{name}.log").read_text()


@contextmanager
def worker(name, queues, *options, **settings):
    """Run a worker for these queues, with these settings of Celery. The context begins when it is ready."""
    options = ("-n", f"{name}@compared", "-Q", queues, *options)
    if not ON_OUTBOX:
        alone = ("--without-mingle", "--without-gossip")
        command = ("-m", "celery", "-A", APP, "worker", *options, *alone)
    elif WITH_DJANGO:
        command = ("-m", "django", "receiver", "work", *options)
    else:
        command = ("cmd/receiver", "work", "-A", APP, *options)
    with ExitStack() as running:
        with _STARTING:
            process = running.enter_context(program(name, *command, settings=settings))
            wait_until(lambda: notes(what="worker_ready", worker=name) or process.poll(), name, deadline_s=PATIENCE_S)
        assert process.poll() is None, log_of(name)
        yield process

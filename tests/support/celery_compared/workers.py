"""Start `celery worker` or `receiver work`, whichever belongs to this system."""

import json
import os
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager

from celery import current_app

from orbit.sandbox.processes.child import end, spawn
from tests.support.celery_compared.broker import ON_OUTBOX
from tests.support.celery_compared.forked import fork
from tests.support.celery_compared.notes import FOLDER, PATIENCE_S, noted, notes
from tests.support.processes.waiting import wait_until

WITH_DJANGO = "DJANGO_SETTINGS_MODULE" in os.environ
APP = "tests.support.celery_compared.site.app:app" if WITH_DJANGO else "tests.support.celery_compared.app:app"

TIME_TO_REVOKE_S = 15
"""The countdown of a task that is revoked right after it was sent."""

_STARTING = threading.Semaphore(2)
"""Many programs that start at once would leave MySQL no time to answer."""

_NEVER_FORKED = {"brief", "hooked"}
"""The scenarios of these workers are about what happens during a start."""


@contextmanager
def program(name, *arguments, settings=None, may_fork=False):
    """Run Python until the context ends with SIGTERM. Settings in capitals are environment variables.

    With such a variable, it always starts from nothing, because Celery reads some of them when it is imported.
    """
    variables = {key: value for key, value in (settings or {}).items() if key.isupper()}
    settings = {key: value for key, value in (settings or {}).items() if key not in variables}
    environ = os.environ | variables | {"COMPARED_WORKER": name, "COMPARED_SETTINGS": json.dumps(settings)}
    with (FOLDER / f"{name}.log").open("wb") as log:
        if may_fork and not variables:
            process = fork(arguments, environ, log)
        else:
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
    with ready_or_refused(name, "-n", f"{name}@compared", "-Q", queues, *options, **settings) as process:
        assert process.poll() is None, log_of(name)
        wait_for_broadcasts(name)
        yield process


@contextmanager
def ready_or_refused(name, *options, **settings):
    """Start a worker with only these options. The context begins when it is ready, or has ended with an error."""
    if not ON_OUTBOX:
        alone = ("--without-mingle", "--without-gossip")
        command = ("-m", "celery", "-A", APP, "worker", *options, *alone)
    elif WITH_DJANGO:
        command = ("-m", "django", "receiver", "work", *options)
    else:
        command = ("cmd/receiver", "work", "-A", APP, *options)
    may_fork = not WITH_DJANGO and name not in _NEVER_FORKED  # the application with Django has only one worker
    with ExitStack() as running:
        with _STARTING:
            process = running.enter_context(program(name, *command, settings=settings, may_fork=may_fork))
            wait_until(lambda: notes(what="worker_ready", worker=name) or process.poll(), name, deadline_s=PATIENCE_S)
        yield process


def celery_command(*arguments):
    command = [sys.executable, "-m", "celery", "-A", APP, *map(str, arguments)]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False, timeout=2 * PATIENCE_S)


def answer_of(name, question):
    hostname = f"{name}@compared"
    return getattr(current_app.control.inspect([hostname], timeout=PATIENCE_S), question)()[hostname]


def wait_for_broadcasts(name):
    """With Redis, wait until this worker has handled all commands so far. On the outbox, `revoke` holds at once."""
    if not ON_OUTBOX:
        # A ping is lost if a new worker has not yet subscribed.
        wait_until(lambda: current_app.control.ping([f"{name}@compared"], timeout=3), name, deadline_s=PATIENCE_S)


def wait_for_prefetch(result):
    """With Redis, wait until a worker holds this task with a countdown. On the outbox, none takes it early."""
    if not ON_OUTBOX:
        noted("task_received", task_id=result.id)


def wait_until_active(name, result):
    """With Redis, wait until this worker's main process knows that a child has begun the task."""
    if ON_OUTBOX:
        return

    def is_active():
        return any(request["id"] == result.id for request in answer_of(name, "active"))

    wait_until(is_active, f"{name} to list the task as active", deadline_s=PATIENCE_S)

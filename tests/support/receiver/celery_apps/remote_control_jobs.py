"""A Celery app with commands of its own, and tasks that use remote control. It also works with Django's settings."""

import os
from ast import literal_eval
from pathlib import Path

from celery import Celery
from celery.worker.control import control_command

from tests.support.processes.waiting import wait_until

app = Celery("controlled", set_as_current=False, broker_transport="receiver.celery:Transport")
app.conf.update(worker_concurrency=1, task_routes={"controlled.mail": "mail"})
app.conf.update(literal_eval(os.environ.get("CONTROLLED_SETTINGS", "{}")))
words = []


def ask(node="w@one"):
    """Return an `Inspect` that waits long for one worker."""
    return app.control.inspect([node], timeout=30)


@control_command()
def remember(state, word):
    words.append(word)
    return words


@control_command()
def unserializable(state):
    return object()


@app.task(name="controlled.mail", shared=False)
def mail():
    pass


@app.task(name="controlled.hold", shared=False)
def hold(path, *_):
    wait_until(Path(path).exists, "the test's file")


@app.task(name="controlled.look", shared=False)
def look():
    (own,) = ask().active()["w@one"]
    return [own["name"], own["worker_pid"] == os.getpid()]


@app.task(name="controlled.ping_once", exactly_once=True, shared=False)
def ping_once(tx=None):
    tx.execute("INSERT INTO notes (task_key, said) VALUES ('', :said)", {"said": ask().ping()["w@one"]["ok"]})


if __name__ == "__main__":
    from django.db import transaction

    with transaction.atomic():
        print(ask().ping())

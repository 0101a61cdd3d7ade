"""A Celery app whose task notes in a journal whether another one with its concurrency key is still running."""

import fcntl
import os
import signal
import time
from pathlib import Path

from celery import Celery

app = Celery("keyed", set_as_current=False)
app.conf.update(broker_transport="receiver.celery:Transport", result_backend="receiver.celery:Backend")
app.conf.update(worker_concurrency=2)


@app.task(name="keyed.work", shared=False, concurrency_key=lambda account: f"account-{account}")
def work(account, name, hangs=False):
    folder = Path(os.environ["CELERY_KEYED"])
    with (folder / f"lock-{account}").open("w") as lock, (folder / "journal").open("a", buffering=1) as journal:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # the system frees it when a process dies
        except BlockingIOError:
            journal.write("overlap\n")
        journal.write(f"{name}\n")
        while hangs:
            signal.pause()
        time.sleep(0.1)  # the work, during which another task could begin

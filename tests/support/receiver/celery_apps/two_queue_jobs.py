"""A Celery app with two queues whose tasks share one concurrency key, and note their starts in a journal."""

import os
import time
from pathlib import Path

from celery import Celery

from tests.support.processes.waiting import wait_until

app = Celery("turns", set_as_current=False)
app.conf.update(broker_transport="receiver.celery:Transport", result_backend="receiver.celery:Backend")
app.conf.update(task_routes={"turns.bulk": {"queue": "bulk"}, "turns.mail": {"queue": "mail"}})


def work(name):
    folder = Path(os.environ["CELERY_TURNS"])
    with (folder / "journal").open("a") as journal:
        journal.write(f"{name}\n")
    wait_until((folder / "go").exists, "the test to send the other tasks", deadline_s=120)
    time.sleep(0.05)  # the work, during which the key is held


bulk = app.task(work, name="turns.bulk", shared=False, concurrency_key="account")
mail = app.task(work, name="turns.mail", shared=False, concurrency_key="account")

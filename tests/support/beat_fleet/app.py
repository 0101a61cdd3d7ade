"""A Celery app with two periodic tasks. Each run becomes a row of `runs`, which says when and by whom it was sent.

With Django's settings, its scheduler is that of django-celery-beat.
"""

import os
import signal
import time
from pathlib import Path

from celery import Celery, signals
from celery.schedules import crontab
from pymysql.connections import Connection

INTERVAL_S = 2
DECIDED, WRITTEN = "decided", "written"
"""Where a trap stops the scheduler: before it writes a due run, or when only the COMMIT is missing."""
SCHEMA = (
    "CREATE TABLE runs (id INT AUTO_INCREMENT PRIMARY KEY, entry VARCHAR(20), task_id VARCHAR(64), sent_at DOUBLE,"
    " sent_by VARCHAR(20))"
)
_WITH_DJANGO = "DJANGO_SETTINGS_MODULE" in os.environ

celery = Celery(
    "fleet",
    broker_transport="receiver.celery:Transport",
    result_backend="receiver.celery:Backend",
    set_as_current="FLEET_WORKER" in os.environ,
)
celery.conf.beat_schedule = {
    "minutely": {"task": "minutely", "schedule": crontab()},
    "often": {"task": "often", "schedule": INTERVAL_S},
}
if _WITH_DJANGO:
    celery.conf.beat_scheduler = "django_celery_beat.schedulers:DatabaseScheduler"


def _note(task, tx=None):
    row = {"entry": task.name, "id": task.request.id, "at": task.request.sent_at, "by": task.request.sent_by}
    insert = "INSERT INTO runs (entry, task_id, sent_at, sent_by) VALUES"
    if _WITH_DJANGO:
        from django.db import connection

        with connection.cursor() as cursor:
            cursor.execute(f"{insert} (%(entry)s, %(id)s, %(at)s, %(by)s)", row)
    else:
        tx.execute(f"{insert} (:entry, :id, :at, :by)", row)


for _name in celery.conf.beat_schedule:
    celery.task(name=_name, bind=True, exactly_once=True, shared=False)(_note)


def _stamp(headers, **_):
    headers |= {"sent_at": time.time(), "sent_by": os.environ["FLEET_WORKER"]}


def _look_for_traps(sender, headers, **_):
    """The scheduler has found the task due, and has not written it yet."""
    if _takes_trap(sender, DECIDED):
        _stop(headers["id"])
    elif _takes_trap(sender, WRITTEN):
        commit = Connection.commit

        def stop_and_commit(connection):
            Connection.commit = commit
            _stop(headers["id"])
            commit(connection)

        Connection.commit = stop_and_commit


def _takes_trap(task, point):
    try:
        Path(os.environ["FLEET_FOLDER"], f"{task}-{point}").unlink()
    except FileNotFoundError:
        return False
    return True


def _stop(task_id):
    Path(os.environ["FLEET_FOLDER"], "tripped").write_text(f"{os.getpid()} {task_id}")
    os.kill(os.getpid(), signal.SIGSTOP)


if "FLEET_WORKER" in os.environ:  # a test also imports this module, and its process sends the tasks of other tests
    signals.before_task_publish.connect(_stamp)
    signals.after_task_publish.connect(_look_for_traps)

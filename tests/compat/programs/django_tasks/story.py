"""A site with `django.tasks`. Without arguments, leave tasks in each stage. With their ids as JSON, take them over.

It prints what `get_result` says.
"""

import json
import multiprocessing
import os
import sys
import time
from datetime import UTC, datetime

import django
from django.core.management import call_command, execute_from_command_line
from django.db import connection
from django.tasks import default_task_backend

DEADLINE_S = 60
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()

import jobs  # noqa: E402 - a task needs the settings


def receiver(command, *, until):
    def main():
        os.dup2(2, 1)
        execute_from_command_line(["manage.py", "receiver", command])

    connection.close()
    process = multiprocessing.get_context("fork").Process(target=main)
    process.start()
    deadline = time.monotonic() + DEADLINE_S
    try:
        while not until():
            assert process.is_alive()
            assert time.monotonic() < deadline, f"waited in vain for receiver {command}"
            time.sleep(0.05)
    finally:
        process.terminate()
        process.join(DEADLINE_S)
        process.kill()


def finished(ids):
    return all(default_task_backend.get_result(one).is_finished for name, one in ids.items() if name != "delayed")


def all_submitted():
    with connection.cursor() as cursor:
        return not cursor.execute("SELECT 1 FROM receiver_outbox WHERE state <> 'submitted'")


def read(ids):
    def describe(one):
        task = one.task
        return {
            **{name: getattr(one, name) for name in ("id", "status", "args", "kwargs", "backend", "attempts")},
            "task": [task.module_path, task.priority, task.queue_name, task.run_after],
            "times": [one.enqueued_at, one.started_at, one.last_attempted_at, one.finished_at],
            "errors": [[error.exception_class_path, error.traceback] for error in one.errors],
            "value": one.return_value if one.status == "SUCCESSFUL" else None,
        }

    return {name: describe(default_task_backend.get_result(one)) for name, one in ids.items()}


def leave():
    ids = {"succeeded": jobs.echo.enqueue(1.5, a="中").id, "failed": jobs.fail.enqueue().id}
    receiver("work", until=lambda: finished(ids))
    ids["in Orbit"] = jobs.echo.using(queue_name="mail", priority=50).enqueue("orbit").id
    ids["delayed"] = jobs.echo.using(run_after=datetime(2100, 1, 1, tzinfo=UTC)).enqueue().id
    receiver("consume", until=all_submitted)
    ids["in the outbox"] = jobs.own_id.using(queue_name="mail", priority=-50).enqueue().id
    return read(ids)


def take_over(ids):
    before = read(ids)
    receiver("work", until=lambda: finished(ids))
    return [before, read(ids)]


call_command("migrate", verbosity=0)
print(json.dumps(take_over(json.loads(sys.argv[1])) if sys.argv[1:] else leave(), default=str))

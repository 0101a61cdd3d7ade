"""The names that the tasks of Celery and `django.tasks` have in Orbit. A sender imports this, so it must stay light."""

import hashlib
import re
from typing import Final

OTHER_QUEUE_HANDLER: Final = "celery.other-queue"
"""The handler of all calls that name another queue than their task's route. A worker can only ask for 1,000 kinds of
task, which would not be enough for each task in each queue."""
LARGE_HANDLER: Final = "celery.large"
"""The handler of all calls whose message is too large for a payload, and is kept in `receiver_bodies`."""
CARRIERS: Final = (OTHER_QUEUE_HANDLER, LARGE_HANDLER)
"""These handlers run calls of any task. The label TASK_LABEL has that task's name in Orbit."""
DJANGO_TASK_HANDLER: Final = "django.task"
"""The handler that all tasks of `django.tasks` share.

A worker must list the names that it can run when it connects, and Django has no list of its tasks.
"""
TASK_LABEL: Final = "task"


def name_of(task: str) -> str:
    """Return a task's name in Orbit, which allows fewer characters than Celery."""
    if re.fullmatch(r"[A-Za-z0-9][\w.-]{0,127}", task, re.ASCII):
        return task
    kept = re.sub(r"[^\w.-]+", "-", task, flags=re.ASCII)[-119:].strip("._-")
    return f"{kept}-{hashlib.sha256(task.encode(errors='surrogatepass')).hexdigest()[:8]}".lstrip("-")

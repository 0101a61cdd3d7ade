"""The names that Celery's tasks have in Orbit. A sender imports this, so it must stay light."""

import hashlib
import re
from typing import Final

CARRIERS: Final = ("celery.other-queue", "celery.large")
"""These handlers run calls of any task. The label TASK_LABEL has that task's name in Orbit."""
TASK_LABEL: Final = "task"


def name_of(task: str) -> str:
    """Return a task's name in Orbit, which allows fewer characters than Celery."""
    if re.fullmatch(r"[A-Za-z0-9][\w.-]{0,127}", task, re.ASCII):
        return task
    kept = re.sub(r"[^\w.-]+", "-", task, flags=re.ASCII)[-119:].strip("._-")
    return f"{kept}-{hashlib.sha256(task.encode(errors='surrogatepass')).hexdigest()[:8]}".lstrip("-")

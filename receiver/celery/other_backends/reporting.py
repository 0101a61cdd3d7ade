"""Report a task whose state and next steps Celery has already written."""

from __future__ import annotations

from collections.abc import Callable

from receiver.app.encrypted import encrypting_failures, result_for
from receiver.app.exactly_once import hands_back
from receiver.celery.messages import encrypted


def without_end(work: Callable[[], object], task_id: str) -> object:
    """Call `work`, and return its value or raise its failure. Both are encrypted if the task is."""
    if not encrypted.is_running():
        return work()
    with encrypting_failures(task_id):
        value = work()
    return value if hands_back(task_id, value) else result_for(value, task_id)

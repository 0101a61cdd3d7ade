"""Test an application on a real MySQL, without Orbit.

tasks      runs the tasks in the outbox, and stores their results
results    stores one result that the test has made up, and lists the outbox
"""

from receiver.inbox.outcome import Outcome
from receiver.testing.results import (
    QUEUE_ID,
    HandlerWarning,
    Submitted,
    apply,
    apply_sync,
    make_event,
    submitted,
    submitted_sync,
)
from receiver.testing.tasks import TaskFailed, run_tasks, run_tasks_sync

__all__ = [
    "QUEUE_ID",
    "HandlerWarning",
    "Outcome",
    "Submitted",
    "TaskFailed",
    "apply",
    "apply_sync",
    "make_event",
    "run_tasks",
    "run_tasks_sync",
    "submitted",
    "submitted_sync",
]

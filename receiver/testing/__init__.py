"""Test an application on a real MySQL, without Orbit.

tasks      `run_tasks` runs the tasks that the application has committed to the outbox, and stores their results
results    `make_event` makes up a task's result, `apply` stores it and calls the application's result handler for it,
           and `submitted` lists the tasks in the outbox

The functions that end in `_sync` are for tests that are not async. `QUEUE_ID` is a made-up id for Orbit's queue.
"""

from receiver.core.inbox.outcome import Outcome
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

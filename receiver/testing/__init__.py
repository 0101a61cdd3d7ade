"""Test an application on a real MySQL, without Orbit.

tasks      `run_tasks` runs the tasks that the application has committed to the outbox, and stores their results,
           and `submitted` lists them
results    `make_event` makes up a task's result, and `apply` stores it and calls the application's handler for it

The functions that end in `_sync` are for tests that are not async. `QUEUE_ID` is a made-up id for Orbit's queue.
"""

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports
from receiver.core.inbox.outcome import Outcome
from receiver.testing.results import QUEUE_ID, HandlerWarning, apply, apply_sync, make_event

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

if TYPE_CHECKING:
    from receiver.testing.tasks import Submitted, TaskFailed, run_tasks, run_tasks_sync, submitted, submitted_sync
else:
    # A handler's tests need no optional feature.
    __getattr__, __dir__ = lazy_exports(
        __name__, {"receiver.testing.tasks": "Submitted TaskFailed run_tasks run_tasks_sync submitted submitted_sync"}
    )

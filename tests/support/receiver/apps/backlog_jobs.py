"""An App for `receiver work`, with a backlog in which some tasks are retried and some must take turns."""

import os
from pathlib import Path

from orbit.sdk import TaskContext, WorkerFailure
from receiver import App
from tests.support.processes.waiting import wait_until

TASKS = 200
GATE = "MIXED_JOBS_GATE"
"""This variable names a file. The last task cannot succeed before it exists, so a test cannot miss the backlog."""

app = App(concurrency=8)


@app.task("mixed.echo", idempotent=True, max_attempts=5)
def echo(number: int, context: TaskContext) -> int:
    if number % 10 == 0 and context.attempt_number == 1:
        raise WorkerFailure("NOT_YET", retryable=True)
    if number == TASKS:
        wait_until(Path(os.environ[GATE]).exists, "the gate", deadline_s=240)
    return number


@echo.on_success
def echoed(tx, event, number):
    tx.execute("INSERT INTO notes (task_key, said) VALUES (:key, :said)", {"key": event.key, "said": str(number)})


def backlog() -> list:
    """Return the statements of all tasks. Each tenth fails once, and each seventh has the same concurrency key."""
    return [
        echo.statement(number, key=f"task-{number}", **({"concurrency_key": "same"} if number % 7 == 0 else {}))
        for number in range(1, TASKS + 1)
    ]

"""The task that a command's TASK_ID names. For Celery's id, that is the newest task of its history."""

from __future__ import annotations

from orbit.cli.run import Failed, say
from orbit.protocol.celery import is_continued
from orbit.sdk import InvalidRequest, OrbitClient
from orbit.sdk.task_ids import NamedTask, as_orbit_id, find_task
from orbit.terminal.lines import printable


async def task_named(client: OrbitClient, typed: str) -> NamedTask:
    """Raises Failed if there is no such task, or InvalidRequest if the text is no UUID either. Safe to cancel."""
    if (found := await find_task(client, typed)) is None:
        error = Failed if as_orbit_id(typed) else InvalidRequest
        raise error(
            f"there is no task {printable(typed)} (HTTP 404 NOT_FOUND). It may still be in the outbox, or have been"
            " removed"
        )
    return found


async def task_to_change(client: OrbitClient, typed: str) -> str:
    """Return Orbit's id for a command that changes a task. Raises Failed. Safe to cancel."""
    task_id, history = await task_named(client, typed)
    if history is not None:
        newest = history.tasks[-1]
        # To repeat this one would run the work twice, and to cancel it would stop nothing.
        if is_continued(newest.state, newest.error_code or newest.cause):
            raise Failed(
                f"the next run of {printable(typed)} is still in the outbox, or has ended and was removed;"
                " see: receiver outbox list"
            )
        say(f"the newest task with Celery's id {printable(typed)} is {task_id}")
        if newest.uncommitted:
            raise Failed(
                "this exactly_once task has ended in Orbit, but its body has not committed;"
                f" see: receiver show task {task_id}"
            )
    return task_id

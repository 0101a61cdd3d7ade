"""Decide whether another task stands in the way of a manual retry or success. No SQL, no clock.

A *family* is a task and all its retries, including those that Celery has made. They do the same work, so at most one of
them may succeed. An operator may therefore only retry a member, or resolve it as succeeded, if all others have ended
without a success. A member that needs review counts as ended once it has been retried.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from orbit.protocol.celery import is_continued
from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.http.tasks import TaskState
from orbit.server.decide.retention import histories

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit.server.decide.retention import Member


class Family(NamedTuple):
    """`members` begins with the oldest task. `next_run` leads from a run of a Celery task to Celery's retry of it."""

    members: Sequence[Member]
    next_run: Mapping[str, str]


def family_of(task_id: str, tasks: Mapping[str, Member]) -> Family:
    """Pick a task's family from `tasks`, which also has all tasks with the same id of Celery."""
    next_run: dict[str, str] = {}
    continued: dict[str | None, str] = {}
    for task in sorted(tasks.values(), key=lambda task: (task.created_at, task.task_id)):
        if task.retry_of is None and task.celery_id in continued:
            next_run[continued.pop(task.celery_id)] = task.task_id
        if task.celery_id and is_continued(task.state, task.error_code):
            continued[task.celery_id] = task.task_id
    own = (members for members in histories(tasks, next_run) if any(task.task_id == task_id for task in members))
    return Family(next(own, []), next_run)


def check_no_rival(task_id: str, family: Family) -> None:
    """Raise ApiError STATE_CONFLICT if another member has succeeded, or still can."""
    others = [task for task in family.members if task.task_id != task_id]
    for task in sorted(others, key=lambda task: task.state != TaskState.SUCCEEDED):
        if obstacle := _obstacle(task, is_replaced=bool(task.retries) or task.task_id in family.next_run):
            name = "the first task" if task is family.members[0] else "the retry"
            raise ApiError(ErrorCode.STATE_CONFLICT, f"{name} {task.task_id} {obstacle}")


def _obstacle(task: Member, *, is_replaced: bool) -> str | None:
    if task.state == TaskState.SUCCEEDED:
        return "has succeeded, so the work is done; if another task of it needs review, cancel that one"
    if task.state == TaskState.NEEDS_REVIEW:
        return None if is_replaced else "needs review; resolve or retry that one instead"
    if is_continued(task.state, task.error_code):
        return None if is_replaced else "is to be run again by Celery; wait for that, or retry that one instead"
    if task.state in {TaskState.FAILED, TaskState.CANCELLED}:
        return None
    return f"is {task.state}, so the work would be done twice; wait for its end, or cancel it"

"""Read tasks, and convert their database rows into responses."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET

from orbit.protocol.errors import ApiError
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.tasks import OVER, Task, TaskOutline, TaskRetryPolicy, TaskState
from orbit.protocol.json.values import format_time
from orbit.server.records import task_reads as sql
from orbit.server.records.keys import labels_of
from orbit.server.services.access import not_found, reach
from orbit.server.services.caller import Caller
from orbit.server.services.responses import fitting, named, shown
from orbit.server.wake import task_key

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.records.ledger import TaskRow

_POLL_SHARE: Final = 0.1
"""The longest delay after the end of a task on another node, as a share of the time that the caller has waited."""


async def get(platform: Platform, caller: Caller, task_id: str) -> Task:
    """Read one task, as `task_for` shows it. Raises ApiError NOT_FOUND or PERMISSION_DENIED. Safe to cancel."""
    rows = named(sql.COLUMNS, await platform.read(lambda tx: tx.fetch(sql.TASK, {"task_id": task_id})))
    return task_for(caller, owned(caller, rows[0] if rows else None))


async def wait(
    platform: Platform, caller: Caller, task_id: str, wait_s: float, authenticate: Callable[[], Awaitable[object]]
) -> Task:
    """Wait until a task is over, but at most `wait_s`, and read it. Raises and cancels as `get` does.

    The end is noticed at once if this node commits it. For other nodes, this reads the state, more and more rarely.
    After each pause it calls `authenticate`, which raises if the credential was revoked meanwhile.
    """
    clock = asyncio.get_running_loop().time
    begun = clock()
    with platform.wake.watch(task_key(task_id)) as watch:
        while True:
            watch.arm()
            outline = await get_outline(platform, caller, task_id)
            waited = clock() - begun
            if outline.state in OVER or waited >= wait_s or platform.draining.is_set():
                return await get(platform, caller, task_id)
            pause_s = max(platform.limits.node_poll_s, waited * _POLL_SHARE)
            await watch.wait(min(pause_s, wait_s - waited))
            await authenticate()


async def get_outline(platform: Platform, caller: Caller, task_id: str) -> TaskOutline:
    """Read one task without its payload and result. Raises and cancels as `get` does."""
    return outline_of(owned(caller, await platform.reads.run(_outlines, task_id)))


async def _outlines(tx: Transaction, task_ids: Sequence[str]) -> list[TaskRow | None]:
    rows = {row["task_id"]: row for row in named(sql.OUTLINE, await tx.fetch(sql.OUTLINES, {"task_ids": task_ids}))}
    return [rows.get(task_id) for task_id in task_ids]


async def get_many(platform: Platform, caller: Caller, task_ids: Sequence[str]) -> list[Task | ApiError]:
    """Read as many of these tasks as fit into `Limits.batch_read_bytes`, from the first one on, but at least one.

    For each id, return its task or the error that `get` would raise. Safe to cancel.
    """
    most = platform.limits.batch_read_bytes
    owner = {"namespace_id": caller.namespace_id, "application_id": caller.application_id}

    async def work(tx: Transaction) -> tuple[Sequence[str], dict[str, TaskRow]]:
        sizes = dict(await tx.fetch(sql.SIZES, {**owner, "task_ids": task_ids}))
        first = task_ids[: fitting((sizes.get(wanted_id, 0) for wanted_id in task_ids), most)]
        rows = await tx.fetch(sql.TASKS, {**owner, "task_ids": first})
        return first, {row["task_id"]: row for row in named(sql.COLUMNS, rows)}

    first, rows = await platform.read(work)
    answers: list[Task | ApiError] = []
    size = 0
    for task_id in first:
        try:
            row = owned(caller, rows.get(task_id))
        except ApiError as error:
            answers.append(error)
            continue
        size += len(row["payload"]) + len(row["result"] or "")
        if answers and size > most:  # results were added between the two queries
            break
        answers.append(task_of(row))
    return answers


async def check_owner(tx: Transaction, caller: Caller, task_id: str) -> None:
    """Raise ApiError NOT_FOUND or PERMISSION_DENIED unless the caller can access the task."""
    owned(caller, *await _outlines(tx, [task_id]))


def owned(caller: Caller, row: TaskRow | None) -> TaskRow:
    """Return the row if the caller can access it. Raises ApiError NOT_FOUND or PERMISSION_DENIED."""
    if row is None:
        raise not_found("task")
    reach(
        caller,
        namespace_id=row["namespace_id"],
        application_id=row["application_id"],
        queue_id=row["queue_id"],
        what="task",
    )
    return row


def retry_policy_of(row: TaskRow) -> TaskRetryPolicy:
    """Return the retry policy in a row."""
    return TaskRetryPolicy(
        max_attempts=row["retry_max_attempts"],
        initial_delay_ms=row["retry_initial_delay_ms"],
        max_delay_ms=row["retry_max_delay_ms"],
        attempt_timeout_ms=row["attempt_timeout_ms"],
    )


def task_for(caller: Caller, row: TaskRow) -> Task:
    """Convert a stored row into a Task. Only a caller with `tasks:read` gets its payload and result."""
    if Permission.TASKS_READ.value in caller.permissions:
        return task_of(row)
    return task_of(row | {"payload": "null", "result": None})  # clients cannot decode a task without a payload


def task_of(row: TaskRow) -> Task:
    """Convert a row into a Task, without members that do not apply."""
    return shown(Task, row, **_derived(row))


def outline_of(row: TaskRow) -> TaskOutline:
    """Convert a row into a TaskOutline, without members that do not apply."""
    return shown(TaskOutline, row, **_derived(row))


def _derived(row: TaskRow) -> dict[str, Any]:
    return {
        "retry": retry_policy_of(row),
        "available_at": format_time(row["available_at"]) if row["state"] == TaskState.WAITING else UNSET,
        "key": row["operation_key"] or UNSET,
        "labels": labels_of(row),
    }

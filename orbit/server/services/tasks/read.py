"""Read tasks, and convert their database rows into responses."""

from __future__ import annotations

import asyncio
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET, Raw
from sqlalchemy import bindparam, func, literal_column, select

from orbit.mysql.statement import compile_statement, same
from orbit.protocol.errors import ApiError
from orbit.protocol.http.tasks import OVER, RecoverySafety, Task, TaskOutline, TaskRetryPolicy, TaskState
from orbit.protocol.json.values import format_time
from orbit.server.records.keys import labels_of
from orbit.server.records.tables import tasks
from orbit.server.services.access import Caller, Permission, not_found, reach
from orbit.server.wake import task_key

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from datetime import datetime

    from msgspec import UnsetType

    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.records.ledger import TaskRow

_POLL_SHARE: Final = 0.1
"""The longest delay after the end of a task on another node, as a share of the time that the caller has waited."""
_TASK: Final = compile_statement(select(tasks).where(tasks.c.task_id == bindparam("task_id")))
_WITHOUT_DOCUMENTS: Final = [column for column in tasks.c if column.name not in {"payload", "result"}]
_OUTLINES: Final = compile_statement(
    select(*_WITHOUT_DOCUMENTS).where(tasks.c.task_id.in_(bindparam("task_ids", expanding=True)))
)
_MANY: Final = (
    same(tasks, "namespace_id", "application_id"),
    tasks.c.task_id.in_(bindparam("task_ids", expanding=True)),
)
_TASKS: Final = compile_statement(select(tasks).where(*_MANY))
_SIZES: Final = compile_statement(
    select(
        tasks.c.task_id,
        func.octet_length(tasks.c.payload) + func.coalesce(func.octet_length(tasks.c.result), literal_column("0")),
    ).where(*_MANY)
)


async def get(platform: Platform, caller: Caller, task_id: str) -> Task:
    """Read one task, as `task_for` shows it. Raises ApiError NOT_FOUND or PERMISSION_DENIED. Safe to cancel."""

    async def work(tx: Transaction) -> TaskRow | None:
        row = await tx.fetch_one(_TASK, {"task_id": task_id})
        return None if row is None else dict(zip(tasks.c.keys(), row, strict=True))

    return task_for(caller, owned(caller, await platform.pool.read(work, budget_s=platform.limits.transaction_s)))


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
    names = [column.name for column in _WITHOUT_DOCUMENTS]
    rows = {row[0]: dict(zip(names, row, strict=True)) for row in await tx.fetch(_OUTLINES, {"task_ids": task_ids})}
    return [rows.get(task_id) for task_id in task_ids]


async def get_many(platform: Platform, caller: Caller, task_ids: Sequence[str]) -> list[Task | ApiError]:
    """Read as many of these tasks as fit into `Limits.batch_read_bytes`, from the first one on, but at least one.

    For each id, return its task or the error that `get` would raise. Safe to cancel.
    """
    most = platform.limits.batch_read_bytes
    owner = {"namespace_id": caller.namespace_id, "application_id": caller.application_id}

    async def work(tx: Transaction) -> tuple[Sequence[str], dict[str, TaskRow]]:
        sizes = dict(await tx.fetch(_SIZES, {**owner, "task_ids": task_ids}))
        totals = accumulate(sizes.get(one, 0) for one in task_ids)
        first = task_ids[: max(1, sum(total <= most for total in totals))]
        rows = await tx.fetch(_TASKS, {**owner, "task_ids": first})
        return first, {row[0]: dict(zip(tasks.c.keys(), row, strict=True)) for row in rows}

    first, rows = await platform.pool.read(work, budget_s=platform.limits.transaction_s)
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
    return Task(payload=Raw(b"null"), **_outline(row))  # clients cannot decode a task without this member


def task_of(row: TaskRow) -> Task:
    """Convert a row into a Task, without members that do not apply."""
    return Task(
        payload=Raw(row["payload"].encode()),
        result=UNSET if row["result"] is None else Raw(row["result"].encode()),
        **_outline(row),
    )


def outline_of(row: TaskRow) -> TaskOutline:
    """Convert a row into a TaskOutline, without members that do not apply."""
    return TaskOutline(**_outline(row))


def _outline(row: TaskRow) -> dict[str, Any]:
    state = TaskState(row["state"])
    return {
        "task_id": row["task_id"],
        "queue_id": row["queue_id"],
        "handler": row["handler"],
        "handler_version": row["handler_version"],
        "payload_version": row["payload_version"],
        "recovery_safety": RecoverySafety(row["recovery_safety"]),
        "task_timeout_ms": row["task_timeout_ms"],
        "retry": retry_policy_of(row),
        "state": state,
        "version": str(row["version"]),
        "attempt_count": row["attempt_count"],
        "created_at": format_time(row["created_at"]),
        "updated_at": format_time(row["updated_at"]),
        "deadline_at": format_time(row["deadline_at"]),
        "priority": row["priority"],
        "effect_uncertain": bool(row["effect_uncertain"]),
        "latest_start_at": _time(row["latest_start_at"]),
        "available_at": format_time(row["available_at"]) if state is TaskState.WAITING else UNSET,
        "concurrency_key": UNSET if row["concurrency_key"] is None else row["concurrency_key"],
        "key": row["operation_key"] or UNSET,
        "labels": labels_of(row),
        "retry_of": UNSET if row["retry_of"] is None else row["retry_of"],
        "error_code": UNSET if row["error_code"] is None else row["error_code"],
        "cancel_requested_at": _time(row["cancel_requested_at"]),
        "completed_at": _time(row["completed_at"]),
    }


def _time(moment: datetime | None) -> str | UnsetType:
    return UNSET if moment is None else format_time(moment)

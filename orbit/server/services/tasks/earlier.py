"""Compare a submission that conflicts with the task that already has its key.

The digests only say that something differs. If that is only an option, the caller may accept the existing task instead.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.protocol.errors import ApiError
from orbit.protocol.http.batch import READ_MAX, EarlierTask
from orbit.protocol.json import strict
from orbit.server.offload import offload
from orbit.server.services.tasks import read

if TYPE_CHECKING:
    from collections.abc import Sequence

    from msgspec import Raw

    from orbit.protocol.http.tasks import SubmitTask, Task
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller


async def compare(
    platform: Platform, caller: Caller, conflicts: Sequence[tuple[str, SubmitTask]]
) -> list[EarlierTask | None]:
    """Compare each request with the task of that id. None stands for one of another queue or handler.

    Only a few payloads are in memory at a time. Raises the errors of `LanePool.read`. Safe to cancel.
    """
    found: list[EarlierTask | None] = []
    while rest := conflicts[len(found) :][:READ_MAX]:
        tasks = await read.get_many(platform, caller, [task_id for task_id, _ in rest])
        for task, (_, request) in zip(tasks, rest, strict=False):
            if isinstance(task, ApiError):
                found.append(None)
            else:
                found.append(await offload(len(task.payload) + len(request.payload), _compared, task, request))
    return found


def _compared(task: Task, request: SubmitTask) -> EarlierTask | None:
    if (task.queue_id, task.handler) != (request.queue_id, request.handler):
        return None
    same = _canonical(task.payload) == _canonical(request.payload)
    return EarlierTask(
        task_id=task.task_id,
        created_at=task.created_at,
        same_payload=same,
        labels=dict(task.labels or {}),
        outbox_row=task.outbox_row,
    )


def _canonical(payload: Raw) -> bytes:
    return strict.canonical(strict.parse(bytes(payload), max_bytes=len(payload)))

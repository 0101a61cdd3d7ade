"""Accept a *backfill*: a submission with the key of an occurrence of a schedule, NAME@TIME.

A schedule writes no receipts, so its task is found by its key. Both sides look while they hold the schedule's lock, and
the first one makes the task. It only counts if it has the same application, queue and handler. For a task that
retention has removed, see `services.removed_occurrences`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.protocol.json import strict
from orbit.server.records import schedules as sql
from orbit.server.records.ledger import Ledger
from orbit.server.services.kept_keys import check_submission
from orbit.server.services.operations import Conflict, once
from orbit.server.services.removed_occurrences import check_backfill

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.records.ledger import NewTask, TaskRow
    from orbit.server.services.operations import Operation


class _Fired(Exception):
    """The schedule has made the task. This rolls the backfill's receipt back."""

    def __init__(self, task_id: str, payload: str) -> None:
        super().__init__()
        self.task_id, self.payload = task_id, payload


async def accept(platform: Platform, operation: Operation, task: NewTask, schedule_name: str) -> TaskRow | str:
    """Return the new task's row, or the id of the task that has its key. Raises and cancels as `once` does."""
    queue_id = task.request.queue_id
    written: TaskRow = {}

    async def work(tx: Transaction) -> None:
        nonlocal written
        await check_submission(tx, operation, task.request)
        ledger = await Ledger.open(tx, platform.wake, queue_id)
        await tx.fetch(sql.LOCK, {"queue_id": queue_id, "application_id": task.application_id, "name": schedule_name})
        for _, *owner, task_id in await tx.fetch(sql.OCCURRENCES, {"queue_id": queue_id, "keys": [operation.key]}):
            if owner == [task.application_id, task.request.handler]:
                for (payload,) in await tx.fetch(sql.PAYLOAD, {"task_id": task_id}):
                    raise _Fired(task_id, payload)
        await check_backfill(tx, operation.caller, queue_id, operation.key)
        written = await ledger.create(task)
        ledger.wake_queue()

    try:
        outcome = await once(platform, operation, work)
    except _Fired as fired:
        # Only the payloads are compared, because nobody repeats all options of a schedule by hand.
        if _canonical(fired.payload.encode()) != _canonical(bytes(task.request.payload)):
            raise Conflict(operation.key, fired.task_id) from None
        return fired.task_id
    return written if outcome.created else outcome.resource_id


def _canonical(text: bytes) -> bytes:
    return strict.canonical(strict.parse(text, max_bytes=len(text)))

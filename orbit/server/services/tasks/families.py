"""Lock a task together with its family, so that operators decide about it one after the other; see `decide.family`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.server.decide.family import family_of
from orbit.server.records import celery
from orbit.server.services.histories import read_members
from orbit.server.services.tasks import read

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.decide.family import Family
    from orbit.server.decide.retention import Member
    from orbit.server.records.ledger import Ledger, TaskRow
    from orbit.server.services.caller import Caller


async def lock_with_family(tx: Transaction, ledger: Ledger, caller: Caller, task_id: str) -> tuple[TaskRow, Family]:
    """Return a task's locked row, and its family. Raises ApiError (NOT_FOUND, PERMISSION_DENIED). Safe to cancel.

    The oldest member's row is the family's lock, because new members do not change which one that is.
    """
    for oldest in (await _read_family(tx, caller.queue_id, task_id)).members[:1]:
        await ledger.lock_task(oldest.task_id)
    row = read.owned(caller, await ledger.lock_task(task_id))
    return row, await _read_family(tx, caller.queue_id, task_id)  # whoever had the lock may have changed it


async def _read_family(tx: Transaction, queue_id: str, task_id: str) -> Family:
    tasks: dict[str, Member] = {}
    asked: set[str] = set()
    searched: set[tuple[str, str]] = set()
    related = {task_id}
    while wanted := related - asked:
        asked |= wanted
        found = await read_members(tx, sorted(wanted))
        tasks |= found
        for task in found.values():
            related.update(task.retries, [task.retry_of] if task.retry_of else [])
        if (
            celery_ids := {(task.application_id, task.celery_id) for task in found.values() if task.celery_id}
            - searched
        ):
            searched |= celery_ids
            for runs in await celery.runs(tx, queue_id, sorted(celery_ids)):
                related.update(run_id for run_id, _ in runs)
    return family_of(task_id, tasks)

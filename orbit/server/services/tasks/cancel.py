"""Cancel a task: end it if it is not running. Otherwise, store the request and notify the worker."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.http.tasks import Task, TaskState
from orbit.server.decide import cancel as decide
from orbit.server.decide.cancel import CancelOutcome
from orbit.server.records import attempts as sql
from orbit.server.records.ledger import Ledger, TaskRow, lock_task, locked_task
from orbit.server.services import audit
from orbit.server.services.offers import open_ledger
from orbit.server.services.tasks import read
from orbit.server.services.workers import endings
from orbit.server.services.workers.endings import Record
from orbit.server.services.workers.expiry import UNSTARTED
from orbit.server.wake import instance_key, queue_key

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.decide.task import Change
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller
    from orbit.server.services.workers.endings import Row


async def cancel(platform: Platform, caller: Caller, task_id: str, *, only_unstarted: bool = False) -> Task:
    """Cancel a task, by the rules in `decide.cancel`. Repeating this only returns the task, so no operation key is
    needed.

    The caller's permission was already checked. Raises ApiError (NOT_FOUND, PERMISSION_DENIED, STATE_CONFLICT) and the
    errors of `LanePool.run`. If the call itself is cancelled, just repeat it.
    """

    async def work(tx: Transaction) -> TaskRow:
        ledger, (locked,) = await open_ledger(platform, tx, caller.queue_id, [lock_task(task_id)])
        task = read.owned(caller, locked_task(locked))
        if only_unstarted and task["state"] not in {TaskState.WAITING, TaskState.LEASED}:
            raise ApiError(ErrorCode.STATE_CONFLICT, f"the task is {task['state']}, and only_unstarted is set")
        attempt = await _attempt(tx, task)
        found = decide.cancel(
            TaskState(task["state"]),
            effect_uncertain=bool(task["effect_uncertain"]),
            requested=task["cancel_requested_at"] is not None,
            attempt_id=None if attempt is None else attempt["attempt_id"],
        )
        if found is CancelOutcome.KNOWN:
            return task
        before = task["state"]
        if isinstance(found, CancelOutcome):
            task = await ledger.store_intent(task)
        else:
            task = await _end(tx, ledger, task, attempt, found)
        details = {"was": before, "state": task["state"], "version": str(task["version"])}
        await audit.note(tx, caller, "task.cancel", task_id, details)
        if attempt is not None:
            # Notify the worker. If its attempt has ended, also notify others, because its permit and place are free.
            platform.wake.after(tx, [instance_key(attempt["instance_id"]), queue_key(caller.queue_id)])
        return task

    row = await platform.write(work)
    return read.task_for(caller, row)


async def _attempt(tx: Transaction, task: TaskRow) -> Row | None:
    """Lock the current attempt of a locked task, if there is one."""
    if task["state"] not in {TaskState.LEASED, TaskState.RUNNING}:
        return None
    found = await tx.fetch_one(sql.LOCK_NEWEST, {"task_id": task["task_id"]})
    assert found is not None, "a task with a worker has an attempt"
    return endings.row_of(found)


async def _end(tx: Transaction, ledger: Ledger, task: TaskRow, attempt: Row | None, change: Change) -> TaskRow:
    """End a task that is not running, and its attempt if it was assigned."""
    if attempt is None:
        return await ledger.write(task, change)
    record = Record(outcome=UNSTARTED, error_code=decide.CANCEL_REQUESTED)
    return await endings.write(tx, ledger, attempt | task, change, record)

"""Apply an operator's action (retry, resolve, start or cancel) to tasks, after the operator has confirmed it.

How a task is changed depends on where its state was decided. See `receiver.tracking.state.Location`.

Everything here is safe to repeat and to cancel. A run is retried and resolved with an idempotency key that depends on
its id alone, so a double click, or two operators at once, only act once.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol.celery import ID_LABEL
from orbit.protocol.errors import ErrorCode
from orbit.sdk import HTTPError, Resolution, ResolveTask
from receiver.core.records.access import pyformat_sql
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S, Outbox
from receiver.core.records.outbox.states import RowState
from receiver.core.repair.results import discard_results, retry_results
from receiver.flows import repairs
from receiver.outbox.records import revocations
from receiver.tracking.state import Action, DisplayState, Location

if TYPE_CHECKING:
    from collections.abc import Sequence

    from receiver.tracking.reader import Task, TaskReader

MAX_CONCURRENT_CALLS: Final = 4
"""More calls at a time would take the database's connections from the workers."""
RESOLVED_AS_FAILED: Final = "RESOLVED_AS_FAILED"
RETRIED_ALREADY: Final = "It has been retried already."

_REVOKE: Final = pyformat_sql(revocations.INSERT)
_CHANGED_MEANWHILE: Final = frozenset({ErrorCode.STATE_CONFLICT, ErrorCode.NOT_FOUND, ErrorCode.IDEMPOTENCY_CONFLICT})


@dataclass(frozen=True, slots=True)
class Decision:
    """What an operator has confirmed.

    The other fields are only for RESOLVE: the task's `outcome`, a `note` for the audit log, and its return `value` as
    JSON.
    """

    action: Action
    outcome: Resolution = Resolution.SUCCEEDED
    note: str = ""
    value: str = ""


@dataclass(slots=True)
class Changes:
    """The tasks that are known to have changed, and why others were left alone, by their refs."""

    changed: list[Task] = field(default_factory=list)
    refusals: dict[str, str] = field(default_factory=dict)


async def apply_decision(reader: TaskReader, decision: Decision, tasks: Sequence[Task], changes: Changes) -> None:
    """Change the tasks that still allow the action, and add each to `changes`.

    Raises OrbitError and DatabaseError. `changes` then has what was done before the error.
    """
    allowed = [task for task in tasks if decision.action in task.status.actions]
    in_orbit = [task for task in allowed if task.status.place is Location.ORBIT]
    with_result = [task for task in allowed if task.status.place is Location.RESULT]
    in_outbox = [task for task in allowed if task.status.place is Location.OUTBOX]
    await _change_runs(reader, decision, in_orbit, changes)
    changes.changed += await _change_results(reader, decision.action, with_result)
    changes.changed += await _change_outbox_rows(reader, decision.action, in_outbox)


async def _change_runs(reader: TaskReader, decision: Decision, tasks: Sequence[Task], changes: Changes) -> None:
    """Change tasks in Orbit, a few at a time. Skip those whose state has changed meanwhile."""
    remaining = iter(tasks)

    async def change_remaining() -> None:
        for task in remaining:
            try:
                if await _change_run(reader, decision, task):
                    changes.changed.append(task)
                else:
                    changes.refusals[task.ref] = RETRIED_ALREADY
            except HTTPError as error:
                if error.code not in _CHANGED_MEANWHILE:
                    raise
                changes.refusals[task.ref] = f"Orbit has refused: {error.message}"

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(MAX_CONCURRENT_CALLS):
                group.create_task(change_remaining())
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


async def _change_run(reader: TaskReader, decision: Decision, task: Task) -> bool:
    """Change one task in Orbit. Return False if it had been retried already."""
    assert task.facts.run is not None
    task_id = task.facts.run.task.task_id
    if decision.action is Action.RETRY:
        # `orbit task retry --all` has the same key.
        return (await reader.client.retry_task(f"retry-of-{task_id}", task_id)).created
    if decision.action is Action.RESOLVE:
        await reader.client.resolve_task(f"resolution-of-{task_id}", task_id, _resolve_request(decision))
    else:
        # An operator who cancels a waiting task does not mean to interrupt it, if it has started a moment ago.
        await reader.client.cancel_task(task_id, only_unstarted=task.status.state is not DisplayState.RUNNING)
    return True


def _resolve_request(decision: Decision) -> ResolveTask:
    return ResolveTask(
        outcome=decision.outcome,
        evidence=msgspec.Raw(msgspec.json.encode(decision.note or "decided on the dashboard")),
        result=msgspec.Raw(decision.value.encode()) if decision.value else msgspec.UNSET,
        error_code=RESOLVED_AS_FAILED if decision.outcome is Resolution.FAILED else msgspec.UNSET,
    )


async def _change_results(reader: TaskReader, action: Action, tasks: Sequence[Task]) -> list[Task]:
    """Retry or discard results that could not be stored. Return the tasks that were changed."""
    by_delivery = {delivery_id: task for task in tasks if (delivery_id := task.facts.delivery_id)}
    if not by_delivery:
        return []
    change = retry_results if action is Action.RETRY else discard_results
    changed = await change(reader.client, reader.settings.subscription_id, reader.quarantine, list(by_delivery))
    return [task for delivery_id, task in by_delivery.items() if delivery_id in changed]


async def _change_outbox_rows(reader: TaskReader, action: Action, tasks: Sequence[Task]) -> list[Task]:
    """Change tasks in the outbox, and return those that were changed.

    A waiting row can only be cancelled.
    """
    queue_id = reader.settings.credentials.queue_id
    entries = {task.ref: task.facts.unsent.entry for task in tasks if task.facts.unsent}
    waiting = [task for task in tasks if entries[task.ref].state == RowState.WAITING]
    refused = [task for task in tasks if entries[task.ref].state == RowState.REFUSED]
    blocked = [task for task in tasks if entries[task.ref].state == RowState.BLOCKED]
    await _revoke(reader, waiting)
    outbox = Outbox(reader.lanes, queue_id)
    change_refused = outbox.retry if action is Action.RETRY else outbox.discard
    await change_refused([entries[task.ref] for task in refused])
    change_blocked = repairs.start if action is Action.START else repairs.discard
    released = [
        task for task in blocked if task.facts.flow and await change_blocked(reader.lanes, task.facts.flow.join)
    ]
    # Other tasks may be waiting for the changed ones, so bring their next periodic check forward.
    await repairs.check_soon(reader.lanes, [entries[task.ref].key for task in (*refused, *released)], queue_id)
    return [*waiting, *refused, *released]


async def _revoke(reader: TaskReader, tasks: Sequence[Task]) -> None:
    """Cancel tasks that wait in the outbox, by writing a revocation for each.

    A worker may be submitting the outbox row at this moment, so only a revocation is certain to stop the task. Celery
    also learns of the cancellation that way.
    """
    queue_id = reader.settings.credentials.queue_id
    # Only a Celery task has a `call`. It is revoked by Celery's id, and any other task by its idempotency key, which is
    # its `id`. Sorting makes two callers lock the rows in the same order.
    targets = sorted(
        revocations.make_target("id", task.labels.get(ID_LABEL, ""))
        if task.call
        else revocations.make_target("key", task.id)
        for task in tasks
    )
    if statements := [(_REVOKE, revocations.insert_parameters(target, queue_id)) for target in targets]:
        await reader.lanes.run(lambda tx: tx.together(*statements), budget_s=CALL_TIMEOUT_S)

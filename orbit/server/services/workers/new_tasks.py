"""Assign tasks in the transaction that accepts them, and start those that the worker has submitted itself.

See `orbit.server.handoff`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeAlias

from msgspec import UNSET

from orbit.server.records import instances as sql
from orbit.server.services.workers import next_tasks
from orbit.server.services.workers.assignments import Claimed, Permit, lease
from orbit.server.services.workers.claim_step import capability_for

if TYPE_CHECKING:
    from collections.abc import Hashable, Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.tasks import SubmitTask
    from orbit.protocol.worker.frames import Capability
    from orbit.protocol.worker.next_task import NextTask
    from orbit.server.handoff import Waiter
    from orbit.server.platform import Platform
    from orbit.server.records.ledger import Ledger, TaskRow
    from orbit.server.services.workers.claim_step import Claim
    from orbit.server.services.workers.session import Session

WaitingWorker: TypeAlias = "Waiter[Session, Claimed]"


@dataclass(slots=True, eq=False)
class Submitter:
    """A session that submits a task, and asks to start it. `started` is from the last transaction that has tried."""

    waiter: WaitingWorker
    message_id: str
    started: NextTask | None = None


def kind_of(queue_id: str, work: Capability | SubmitTask) -> Hashable:
    """Return what a worker waits for in `Platform.handoff`."""
    return queue_id, work.handler, work.handler_version, work.payload_version


def waiter_for(platform: Platform, tasks: Sequence[tuple[SubmitTask, Submitter | None]]) -> WaitingWorker | None:
    """Choose the session for `hand_off`. Several tasks from elsewhere are left to their workers' claims."""
    (task, submitter), *others = tasks
    if submitter is not None:
        are_all_own = all(other is not None and other.waiter is submitter.waiter for _, other in others)
        return submitter.waiter if are_all_own and not platform.draining.is_set() else None
    if others or task.concurrency_key is not UNSET:
        return None
    return platform.handoff.first(kind_of(task.queue_id, task))


async def hand_off(
    platform: Platform,
    tx: Transaction,
    ledger: Ledger,
    waiter: WaitingWorker,
    claims: Sequence[Claim],
    *,
    tasks: Sequence[tuple[TaskRow, Submitter | None]],
) -> None:
    """Assign this transaction's new tasks to the worker, unless they might overtake an older task that it can run.

    If any of them stay unassigned, notify the sessions that wait on the queue.
    """
    session = waiter.who
    idle = [claim for claim in claims if claim.found.whole and not claim.found.task_ids]
    room = sum(claim.state.room for claim in idle) if waiter.available else 0
    chosen = [(task, submitter) for task, submitter in tasks if _can_have(session, task, ledger)][:room]
    if len(chosen) < len(tasks):
        ledger.wake_queue()
    assigned, started = [], []
    # The lease and the start of a new task send no statement, so the session is still available after them.
    for task, submitter in chosen:
        leased = await lease(ledger, platform, session, task, Permit())
        if submitter and (
            begun := await next_tasks.start(ledger, platform.limits, session, leased, submitter.message_id)
        ):
            submitter.started = begun
            started.append(begun.start.lease)
        else:
            assigned.append(leased.assignment)
    if chosen:
        waiter.take(tx, Claimed(assigned, started=started))


def _can_have(session: Session, task: TaskRow, ledger: Ledger) -> bool:
    in_time = task["available_at"] <= ledger.now < (task["latest_start_at"] or task["deadline_at"])
    return bool(in_time) and task["concurrency_key"] is None and capability_for(task) in session.backlog.capabilities


async def recall(platform: Platform, session: Session, message_id: str) -> NextTask | None:
    """Return the task that a submission has started. Raises the errors of `LanePool.run`. Safe to cancel.

    A transaction that starts one has locked the instance's row, so this waits for a COMMIT that is still in progress.
    An earlier session that has not taken this lock yet can no longer start a task.
    """

    async def work(tx: Transaction) -> NextTask | None:
        await tx.fetch(sql.LOCK, {"instance_ids": [session.instance_id]})
        return await next_tasks.started_by(tx, session, message_id)

    return await platform.write(work)

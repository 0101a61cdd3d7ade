"""Start a task in the transaction that ends the one before, so that a busy slot needs one transaction for each task.

The start has the same event and receipt as one by task.start. The receipt's message id follows from that of the report,
so a repeated report finds it. A worker's own submission starts its task in the same way (`new_tasks`).
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from orbit.protocol.errors import ApiError
from orbit.protocol.worker.attempt import AttemptState, Operation
from orbit.protocol.worker.next_task import NextTask
from orbit.server.records import attempts as sql
from orbit.server.services.workers import leases
from orbit.server.services.workers.assignments import assignment_of
from orbit.server.services.workers.commands import command_of, parsed_receipt, record

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.limits import Limits
    from orbit.server.records.ledger import Ledger
    from orbit.server.services.workers.assignments import Leased
    from orbit.server.services.workers.session import Session


async def start(ledger: Ledger, limits: Limits, session: Session, leased: Leased, message_id: str) -> NextTask | None:
    """Start an attempt that this transaction creates. None if it is too late for that; it then stays assigned."""
    assignment = leased.assignment
    command = command_of(session.instance_id, Operation.START, _start_id(message_id), assignment.attempt)
    row = leased.attempt_row | leased.task_row
    row |= {"attempt_state": AttemptState.LEASED.value, "now": row["updated_at"]}
    try:
        changed, receipt = await leases.start(ledger, limits, command, row)
    except ApiError:
        return None
    leased.attempt_row.update(changed, state=AttemptState.RUNNING.value)
    record(ledger.batch, command, receipt)
    return NextTask(task=assignment.task, attempt=assignment.attempt, start=leases.result_of(receipt, row))


async def started_by(tx: Transaction, session: Session, message_id: str) -> NextTask | None:
    """Return the task that a message has started earlier, with its current lease. Its transaction must be over."""
    found = await tx.fetch_one(sql.STARTED, {"instance_id": session.instance_id, "message_id": _start_id(message_id)})
    if found is None:
        return None
    row = dict(zip(sql.STARTED_COLUMNS, found, strict=True))
    assignment = assignment_of(session, row | {"attempt_count": row["epoch"]})  # the task can have a later attempt
    start = leases.result_of(parsed_receipt(row["receipt"]), row)
    return NextTask(task=assignment.task, attempt=assignment.attempt, start=start)


def _start_id(message_id: str) -> str:
    """All nodes must agree on this, so it may never change."""
    return hashlib.sha256(f"start after {message_id}".encode()).hexdigest()[:32]

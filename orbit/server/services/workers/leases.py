"""The lease of an attempt, as its row has it, and the start that changes it."""

from __future__ import annotations

from datetime import UTC
from typing import TYPE_CHECKING

from orbit.protocol.worker.attempt import (
    AttemptState,
    CommandResult,
    Lease,
    Receipt,
)
from orbit.server.decide import authority
from orbit.server.decide import task as decide_task
from orbit.server.decide.authority import LeaseFacts
from orbit.server.records.ledger import Ledger
from orbit.server.services.workers.commands import Command, receipt_of
from orbit.server.services.workers.endings import Row

if TYPE_CHECKING:
    from orbit.protocol.limits import Limits


def lease_facts_of(row: Row) -> LeaseFacts:
    """Return the facts that decide what an attempt may do."""
    return LeaseFacts(
        now=row["now"],
        state=AttemptState(row["attempt_state"]),
        newest=row["epoch"] == row["attempt_count"],
        lease_until=row["lease_until"],
        timeout_at=row["timeout_at"],
        deadline_at=row["deadline_at"],
        latest_start_at=row["latest_start_at"],
        cancel_requested=row["cancel_requested_at"] is not None,
    )


async def start(ledger: Ledger, limits: Limits, command: Command, row: Row) -> tuple[Row, Receipt]:
    """Start the task, and update `row`. Return the attempt's changes, for the caller to write. Raises ApiError."""
    grant = authority.start(lease_facts_of(row), limits.task_lease_s, row["attempt_timeout_ms"], limits.local_margin_s)
    task = await ledger.write(row, decide_task.start(command.attempt.attempt_id))
    started = {
        "attempt_state": AttemptState.RUNNING.value,
        "started_at": task["updated_at"],
        "timeout_at": grant.timeout_at,
        "lease_until": grant.lease_until,
    }
    row |= task | started | {"task_state": task["state"]}
    return started, receipt_of(command, row, recorded_at=task["updated_at"], lease_until=grant.lease_until)


def result_of(receipt: Receipt, row: Row) -> CommandResult:
    """Return the answer to a command."""
    return CommandResult(disposition=receipt.disposition, receipt=receipt, lease=lease_of(row))


def lease_of(row: Row) -> Lease:
    """Return the current lease of an attempt from its row."""
    facts = lease_facts_of(row)
    ended = facts.state is AttemptState.ENDED
    asked_at = row["cancel_requested_at"]
    return Lease(
        task_id=row["task_id"],
        attempt_id=row["attempt_id"],
        epoch=row["epoch"],
        state=facts.state,
        active=facts.active,
        server_time=facts.now.replace(tzinfo=UTC),
        lease_until=None if ended else facts.lease_until.replace(tzinfo=UTC),
        cancel_requested_at=None if ended or asked_at is None else asked_at.replace(tzinfo=UTC),
    )

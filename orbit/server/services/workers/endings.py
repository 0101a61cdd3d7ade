"""Write the end of an attempt in the caller's transaction: task, event, deliveries, attempt and permit."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from orbit.protocol.http.tasks import RecoverySafety
from orbit.protocol.worker.attempt import AttemptState
from orbit.server.decide.attempt import Facts
from orbit.server.records import attempts as sql

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.transaction import Transaction
    from orbit.server.decide.task import Change
    from orbit.server.records.ledger import Ledger, TaskRow

Row = dict[str, Any]
"""An attempt with its task, by the names of `records.attempts.COLUMNS`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """The end of an attempt in its row. `outcome` is what the worker reported, or why there was no report."""

    outcome: str
    error_code: str | None = None
    result: str | None = field(default=None, repr=False)
    retryable: bool | None = None
    may_wait: bool = False


def row_of(found: tuple[Any, ...]) -> Row:
    """Convert a row from `records.attempts` into a dict."""
    return dict(zip(sql.COLUMNS, found, strict=True))


def facts_of(row: Row) -> Facts:
    """Return the facts for the decision about the end of an attempt."""
    return Facts(
        now=row["now"],
        attempt_id=row["attempt_id"],
        attempt_count=row["attempt_count"],
        started=row["started_at"] is not None,
        cancel_requested=row["cancel_requested_at"] is not None,
        effect_uncertain=bool(row["effect_uncertain"]),
        recovery_safety=RecoverySafety(row["recovery_safety"]),
        max_attempts=row["retry_max_attempts"],
        initial_delay_ms=row["retry_initial_delay_ms"],
        max_delay_ms=row["retry_max_delay_ms"],
        deadline_at=row["deadline_at"],
        latest_start_at=row["latest_start_at"],
    )


def change_attempt(ledger: Ledger, row: Row, changed: Mapping[str, Any]) -> None:
    """Add a change of a locked, unfinished attempt to the batch. Only one change for each attempt is possible."""
    ledger.batch.add(
        sql.CHANGE_ATTEMPTS, {"attempt_id": row["attempt_id"], "state": changed["attempt_state"], **changed}
    )


async def write(tx: Transaction, ledger: Ledger, row: Row, change: Change, record: Record) -> TaskRow:
    """Write the end of a locked attempt, and return the new row of its task."""
    task = await ledger.write(row, change, may_wait=record.may_wait)
    ended = {
        "attempt_state": AttemptState.ENDED.value,
        "ended_at": task["updated_at"],
        "outcome": record.outcome,
        "error_code": record.error_code,
        "result": record.result,
        "retryable": record.retryable,
        "decision": None if change.decision is None else change.decision.value,
        "delay_ms": change.delay_ms,
        "next_available_at": change.available_at,
    }
    change_attempt(ledger, row, ended)
    if row["concurrency_key"] is not None or change.available_at is not None or ledger.concurrency_limit is not None:
        # Other workers may get a task now: with the same key, within the queue's limit, or this one again.
        ledger.wake_queue()
    if row["concurrency_key"] is not None:
        await tx.execute(
            sql.RELEASE_PERMIT,
            {
                "the_queue_id": row["queue_id"],
                "the_key": row["concurrency_key"],
                "the_attempt_id": row["attempt_id"],
            },
        )
    return task

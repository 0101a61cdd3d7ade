"""The receipts of a worker's messages about its attempts, and when two messages are the same.

Within an instance, a message id always has the same content, even for different attempts. Only look for a receipt while
the attempt's row is locked, because this lock puts the messages of one attempt in order. Messages of different attempts
have no such order. If a faulty client sends two of them with the same id, the primary key of the receipts only accepts
one.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from msgspec import Raw

from orbit.protocol.errors import ApiError, ErrorCode, InvalidValue
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.json import strict
from orbit.protocol.result import check_numbers
from orbit.protocol.worker.attempt import Attempt, Decision, Disposition, Finish, Operation, Receipt
from orbit.server.offload import offload
from orbit.server.records import attempts as sql

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from orbit.mysql.rows import Batch
    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.limits import Limits
    from orbit.server.services.workers.endings import Row


@dataclass(frozen=True, slots=True)
class Command:
    """A message about an attempt, with the digest of its content. Only a finish has `report_sha256`."""

    instance_id: str
    operation: Operation
    message_id: str
    attempt: Attempt
    content_sha256: str
    report_sha256: str | None = None


def command_of(instance_id: str, operation: Operation, message_id: str, attempt: Attempt) -> Command:
    """Return the command for a message that only contains an attempt."""
    return Command(instance_id, operation, message_id, attempt, _digest(_named(operation, attempt)))


async def finish_of(instance_id: str, message_id: str, report: Finish, limits: Limits) -> Command:
    """Check the numbers in the result of a report, and return its command. Raises ApiError INVALID_ARGUMENT."""
    size = 0 if report.result is None else len(report.result)
    try:
        return await offload(size, _examined, instance_id, message_id, report, limits)
    except InvalidValue as error:
        raise ApiError(ErrorCode.INVALID_ARGUMENT, str(error)) from None


def _examined(instance_id: str, message_id: str, report: Finish, limits: Limits) -> Command:
    said: dict[str, strict.Value] = {"outcome": report.outcome.value}
    if report.result is not None:
        check_numbers(report.result, limits)
        said["result"] = Raw(report.result.encode())
    if report.error_code is not None:
        said["error_code"] = report.error_code
    if report.retryable:
        # Only include this member if it is true, so that old digests from before this member stay valid.
        said["retryable"] = True
    # The other members are no part of the digests: a repeated report may differ in them.
    named = _named(Operation.FINISH, report.attempt)
    return Command(instance_id, Operation.FINISH, message_id, report.attempt, _digest(named | said), _digest(said))


def _named(operation: Operation, attempt: Attempt) -> dict[str, strict.Value]:
    return {
        "operation": operation.value,
        "task_id": attempt.task_id,
        "attempt_id": attempt.attempt_id,
        "epoch": str(attempt.epoch),
    }


def _digest(content: strict.Value) -> str:
    return hashlib.sha256(strict.canonical(content)).hexdigest()


@dataclass(frozen=True, slots=True)
class KnownReceipts:
    """The receipts of earlier messages: digest and text, by instance and message id."""

    receipts: Mapping[tuple[str, str], tuple[str, str]]

    @classmethod
    def of_rows(cls, rows: Iterable[tuple[Any, ...]]) -> KnownReceipts:
        """Read the answer to `receipts_of`."""
        return cls({(instance_id, message_id): (sha256, text) for instance_id, message_id, sha256, text in rows})

    def of(self, command: Command) -> Receipt | None:
        """Return the receipt of this message, or None. Raises ApiError IDEMPOTENCY_CONFLICT for other content."""
        found = self.receipts.get((command.instance_id, command.message_id))
        if found is None:
            return None
        content_sha256, text = found
        if content_sha256 != command.content_sha256:
            raise ApiError(ErrorCode.IDEMPOTENCY_CONFLICT, "the message id was already used with other content")
        return parsed_receipt(text)


def receipts_of(commands: Sequence[Command]) -> tuple[Statement, dict[str, list[str]]]:
    """Return the query for the receipts of some messages. `KnownReceipts.of_rows` reads the answer."""
    names = {
        "instance_ids": sorted({command.instance_id for command in commands}),
        "message_ids": sorted(command.message_id for command in commands),
    }
    return sql.RECEIPTS, names


async def reported(tx: Transaction, command: Command) -> Receipt | None:
    """Find the receipt of the same report with another message id."""
    found = await tx.fetch_one(
        sql.RECEIPT_OF_REPORT,
        {"attempt_id": command.attempt.attempt_id, "report_sha256": command.report_sha256},
    )
    return None if found is None else parsed_receipt(found[0])


def record(batch: Batch, command: Command, receipt: Receipt) -> None:
    """Add the receipt of this message to the batch.

    The transaction fails with error 1062 if a message with this id was recorded for another attempt since
    `receipts_of`.
    """
    batch.add(
        sql.INSERT_RECEIPTS,
        {
            "instance_id": command.instance_id,
            "attempt_id": command.attempt.attempt_id,
            "message_id": command.message_id,
            "content_sha256": command.content_sha256,
            "report_sha256": command.report_sha256,
            "receipt": strict.canonical(receipt.to_body()).decode(),
        },
    )


def parsed_receipt(text: str) -> Receipt:
    """Read a stored receipt."""
    data = text.encode()
    return Receipt.parse(strict.parse(data, max_bytes=len(data)))


def receipt_of(
    command: Command,
    row: Row,
    *,
    recorded_at: datetime,
    disposition: Disposition = Disposition.APPLIED,
    lease_until: datetime | None = None,
    decision: Decision | None = None,
    next_available_at: datetime | None = None,
) -> Receipt:
    """Create the receipt of a new message. `row` is the attempt with its task after the command."""
    return Receipt(
        operation=command.operation,
        task_id=command.attempt.task_id,
        attempt_id=command.attempt.attempt_id,
        epoch=command.attempt.epoch,
        disposition=disposition,
        task_state=TaskState(row["task_state"]),
        task_version=row["version"],
        recorded_at=recorded_at.replace(tzinfo=UTC),
        lease_until=utc(lease_until),
        decision=decision,
        next_available_at=utc(next_available_at),
    )


def utc(moment: datetime | None) -> datetime | None:
    """Add the time zone UTC to a time from the database."""
    return None if moment is None else moment.replace(tzinfo=UTC)

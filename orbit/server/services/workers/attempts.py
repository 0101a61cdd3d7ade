"""The commands of a worker about its attempts: start, renew, finish and resume.

Commands of one queue that arrive at the same time are committed together (`orbit.mysql.group_commit`). One statement
locks all their attempts, and one statement writes each table. `ruling` decides about each command as if it were alone.
The answer is sent after the COMMIT.

After CommitUnconfirmed or a cancellation, repeat the same message to find out the outcome.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from orbit.error_numbers import DUPLICATE_KEY
from orbit.mysql.errors import NotCommitted
from orbit.protocol.worker.attempt import Attempt, CommandResult, Finish, Lease, Operation
from orbit.protocol.worker.next_task import ResultWithNext
from orbit.server.records import attempts as sql
from orbit.server.services.workers import endings, leases, ruling
from orbit.server.services.workers.commands import command_of, finish_of
from orbit.server.services.workers.ruling import CommandRequest

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.workers.session import Session

CLAIM_PATIENCE_S = 0.5
"""How long the next batch waits for a report that claims, which takes several round trips to a distant server.

A report that overtook it would find its worker's row locked. Its next task would then need two more transactions.
"""


async def start(platform: Platform, session: Session, message_id: str, attempt: Attempt) -> CommandResult:
    """Allow the attempt to run. The task is then RUNNING, and the attempt's timeout begins.

    Raises ApiError: NOT_FOUND, INVALID_PROOF, SESSION_FENCED, IDEMPOTENCY_CONFLICT, STALE_EPOCH, STATE_CONFLICT, and
    RATE_LIMITED, which does not change the lease. Also raises the errors of `GroupCommit.run`.
    """
    command = command_of(session.instance_id, Operation.START, message_id, attempt)
    return await _rule(platform, CommandRequest(platform, session, command))


async def renew(platform: Platform, session: Session, message_id: str, attempt: Attempt) -> CommandResult:
    """Extend the lease, within the attempt's timeout and the task's deadline. Each renewal needs a new message id.

    Raises ApiError: NOT_FOUND, INVALID_PROOF, SESSION_FENCED, IDEMPOTENCY_CONFLICT, STALE_EPOCH, STATE_CONFLICT; and
    the errors of `GroupCommit.run`.
    """
    command = command_of(session.instance_id, Operation.RENEW, message_id, attempt)
    return await _rule(platform, CommandRequest(platform, session, command))


async def finish(
    platform: Platform, session: Session, message_id: str, report: Finish, *, claims: bool = True, linger_s: float = 0.0
) -> CommandResult | ResultWithNext:
    """Record the outcome that a worker reports. Without `claims`, `start_next` only finds an earlier start.

    If the attempt is active, the report ends it and changes the task (APPLIED). Otherwise, the report is only stored as
    evidence (EVIDENCE_ONLY). The same report with another message id gets the receipt of the report that was applied,
    or else of the first one, even if the task has changed since.

    Raises ApiError: INVALID_ARGUMENT for numbers out of bounds, NOT_FOUND, INVALID_PROOF, SESSION_FENCED,
    IDEMPOTENCY_CONFLICT, STATE_CONFLICT for CANCELLED when nobody asked for it; and the errors of `GroupCommit.run`.
    """
    command = await finish_of(session.instance_id, message_id, report, platform.limits)
    asked = CommandRequest(platform, session, command, report, claims=claims and report.start_next)
    return await _in_batch(platform, asked, linger_s)


async def resume(platform: Platform, session: Session, attempt: Attempt) -> Lease:
    """Return the current lease of an attempt. This does not extend it.

    Raises ApiError: NOT_FOUND, INVALID_PROOF, SESSION_FENCED. Also raises the errors of `LanePool.read`.
    """

    async def work(tx: Transaction) -> Lease:
        found = await tx.fetch_one(sql.READ, {"task_id": attempt.task_id, "attempt_id": attempt.attempt_id})
        row = ruling.proved(session, attempt, None if found is None else endings.row_of(found))
        return leases.lease_of(row)

    return await platform.read(work)


async def _rule(platform: Platform, asked: CommandRequest) -> CommandResult:
    result = await _in_batch(platform, asked)
    assert isinstance(result, CommandResult), "only a report starts another task"
    return result


async def _in_batch(platform: Platform, asked: CommandRequest, linger_s: float = 0.0) -> CommandResult | ResultWithNext:
    command = asked.command
    size = 0 if asked.report is None or asked.report.result is None else len(asked.report.result)
    # A renewal only locks the attempt, not the task.
    rule = ruling.renew if command.operation is Operation.RENEW else ruling.rule
    tries = 3
    while True:
        tries -= 1
        try:
            result = await platform.commits.run(
                rule,
                ruling.Scope(asked.session.queue_id, platform.limits),
                asked,
                keys=(command.attempt.attempt_id, (command.instance_id, command.message_id)),
                # The result is written three times: to the task, the attempt and the event.
                size=size,
                linger_s=linger_s,
                patience_s=CLAIM_PATIENCE_S if asked.claims else 0.0,
                budget_s=platform.limits.transaction_s,
            )
        except NotCommitted as error:
            # The message's id was already used, perhaps for another attempt at the same time. Now look for its receipt.
            if error.errno != DUPLICATE_KEY or tries == 0:
                raise
            asked = replace(asked, known=True)
        else:
            break
    assert isinstance(result, CommandResult | ResultWithNext), "the verdict for a command"
    return result

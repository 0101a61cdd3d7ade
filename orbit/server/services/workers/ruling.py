"""Carry out several commands of workers about their attempts in one transaction.

Each command needs the attempt's secret. Its receipt is stored by message id, in the same transaction as its changes.
The lock of the attempt's row puts the messages of one attempt in order. So a search for receipts under this lock finds
all of them. The same message with the same content always gets the first receipt, together with the current lease. A
receipt only describes the past and gives no permission.

In a batch of several commands, attempts that another transaction has locked are skipped. Commands that need additional
statements are skipped too. All of these run again alone (ALONE). So no command waits for the lock of another one.

The same transaction can also assign new tasks to workers (`claim_step`), and start them (`next_tasks`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, TypeAlias

from orbit.mysql.group_commit import ALONE, GoesAlone
from orbit.mysql.rows import Batch
from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.worker.attempt import (
    Attempt,
    AttemptState,
    CommandResult,
    Disposition,
    Finish,
    Receipt,
)
from orbit.protocol.worker.next_task import NextTask, ResultWithNext
from orbit.server.decide import attempt as decide
from orbit.server.decide import authority
from orbit.server.decide.dispatch import window_start
from orbit.server.records import attempts as sql
from orbit.server.records.ledger import Ledger
from orbit.server.services.offers import open_ledger
from orbit.server.services.workers import claim_step, endings, instances, leases, next_tasks
from orbit.server.services.workers.assignments import Claimed
from orbit.server.services.workers.commands import Command, KnownReceipts, receipt_of, receipts_of, record, reported
from orbit.server.services.workers.endings import Record, Row
from orbit.server.services.workers.leases import lease_facts_of, result_of

if TYPE_CHECKING:
    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Answer, BoundStatement, Transaction
    from orbit.protocol.limits import Limits
    from orbit.server.platform import Platform
    from orbit.server.services.workers.session import Session


@dataclass(frozen=True, slots=True)
class Scope:
    """Commands with the same scope can be in one batch: those of one queue."""

    queue_id: str
    limits: Limits


@dataclass(frozen=True, slots=True, eq=False)
class CommandRequest:
    """One command of one session at a node. Only a finish has a `report`.

    `known` is true if the message's id was already recorded, so that its receipt must be found. With `claims`, a
    report that counts also starts the next task.
    """

    platform: Platform
    session: Session
    command: Command
    report: Finish | None = None
    known: bool = False
    claims: bool = False


@dataclass(frozen=True, slots=True, eq=False)
class ClaimRequest:
    """One session at a node wants tasks."""

    platform: Platform
    session: Session


Verdict: TypeAlias = CommandResult | ResultWithNext | Claimed | ApiError | GoesAlone


async def rule(tx: Transaction, scope: Scope, requests: Sequence[CommandRequest | ClaimRequest]) -> list[Verdict]:
    """Carry out starts and finishes of different attempts of one queue, and then claims of different workers.

    Return a verdict for each, in order.
    """
    asked = [request for request in requests if isinstance(request, CommandRequest)]
    claiming = [request for request in requests if isinstance(request, ClaimRequest) or request.claims]
    sessions = list({id(request.session): request.session for request in claiming}.values())
    platform, several = requests[0].platform, len(requests) > 1
    # Search for more tasks than all can get, because other nodes may have locked the first ones.
    most = sum(min(session.capacity_max, scope.limits.claim_batch) for session in sessions)
    claim_query = claim_step.ClaimQuery(platform, sessions, most + scope.limits.claim_batch // 2 + 1)
    searches = claim_query.questions
    locks = _locks(asked, several, single=sql.LOCK_BOTH, free=sql.LOCK_FREE)
    # If several tasks end at once, a consumer can claim their events together.
    report = asked[0].report if asked and not several else None
    offer, may_wait = report is not None, report is not None and report.may_wait
    ledger, answers = await open_ledger(
        platform, tx, scope.queue_id, [*searches, *locks], offer=offer, may_wait=may_wait
    )
    rows = _rows(answers[len(searches) :])
    for row in rows.values():
        row["now"] = ledger.at(row)
    repeated = [request for request in asked if _may_be_repeated(request, rows)]
    receipts = KnownReceipts({})
    if repeated:
        receipts = KnownReceipts.of_rows(await tx.fetch(*receipts_of([request.command for request in repeated])))
    context = _CommandContext(rows, receipts, several)
    refused = await _refuse_starts(tx, ledger, scope, context, asked)
    counted: list[CommandRequest] = []

    async def decided(request: CommandRequest, row: Row) -> Receipt | GoesAlone:
        if request in refused:
            raise ApiError(ErrorCode.RATE_LIMITED, "the queue's limit of starts in this time window is reached")
        if request.report is None:
            changed, started = await leases.start(ledger, scope.limits, request.command, row)
            endings.change_attempt(ledger, row, changed)
            return started
        if lease_facts_of(row).may_report:
            # The same report may already be stored as evidence from before the start. It counts now all the same.
            finished = await _finish(tx, ledger, request.command, row, request.report)
            claim_step.announce_release(platform, scope.queue_id, row["concurrency_key"])
            counted.append(request)
            return finished
        if several:
            return ALONE
        receipt = await reported(tx, request.command)
        return receipt or await _keep(tx, request.command, row, request.report, scope.limits.evidence_per_attempt)

    verdicts: dict[CommandRequest | ClaimRequest, Verdict] = {}
    for request in asked:
        verdicts[request] = await _verdict(context, request, decided, ledger.batch)
        if (
            request.report
            and request.report.start_next
            and request not in counted
            and isinstance(verdicts[request], CommandResult)
        ):
            earlier = await next_tasks.started_by(tx, request.session, request.command.message_id)
            verdicts[request] = _with_next(verdicts[request], earlier)
    started = [name for name, row in rows.items() if row["attempt_state"] == AttemptState.RUNNING]
    ended = [name for name, row in rows.items() if row["attempt_state"] == AttemptState.ENDED]
    claims = await claim_query.eligible(tx, answers[: len(searches)], started=started, ended=ended)
    entitled = [request for request in claiming if isinstance(request, ClaimRequest) or request in counted]
    await _claim(tx, ledger, claims, entitled, verdicts)
    return [verdicts.get(request, ALONE) for request in requests]


async def _claim(
    tx: Transaction,
    ledger: Ledger,
    claims: Sequence[claim_step.Claim],
    entitled: Sequence[CommandRequest | ClaimRequest],
    verdicts: dict[CommandRequest | ClaimRequest, Verdict],
) -> None:
    """Assign tasks for these requests, start one for each of these reports, and put them into their verdicts."""
    if not entitled:
        return
    owners = [[request for request in entitled if request.session is claim.session] for claim in claims]
    for claim, own in zip(claims, owners, strict=True):
        claim.reports = [request.command.message_id for request in own if isinstance(request, CommandRequest)]
        claim.only_reports = len(claim.reports) == len(own)
    results = await claim_step.assign(entitled[0].platform, tx, ledger, claims)
    for claim, own, claimed in zip(claims, owners, results, strict=True):
        for request in own:
            if isinstance(request, ClaimRequest):
                verdicts[request] = claimed
            else:
                verdicts[request] = _with_next(verdicts[request], claim.started.get(request.command.message_id))


def _with_next(result: Verdict, next_task: NextTask | None) -> Verdict:
    assert isinstance(result, CommandResult), "the verdict for a report that was accepted"
    return result if next_task is None else ResultWithNext(result=result, next=next_task)


async def renew(tx: Transaction, scope: Scope, asked: Sequence[CommandRequest]) -> list[Verdict]:
    """Carry out renewals of different attempts. Like `rule`, but without locking or changing tasks."""
    several = len(asked) > 1
    locks = _locks(asked, several, single=sql.LOCK_ATTEMPT, free=sql.LOCK_FREE_ATTEMPTS)
    # The receipts are read after the attempts were locked, but all statements are sent in one round trip.
    *answers, receipts = await tx.together(*locks, receipts_of([request.command for request in asked]))
    context = _CommandContext(_rows(answers), KnownReceipts.of_rows(receipts.rows), several)
    batch = Batch(tx)

    async def decided(request: CommandRequest, row: Row) -> Receipt:
        grant = authority.renew(lease_facts_of(row), scope.limits.task_lease_s)
        batch.add(sql.RENEW_ATTEMPTS, {"attempt_id": row["attempt_id"], "lease_until": grant.lease_until})
        row["lease_until"] = grant.lease_until
        return receipt_of(request.command, row, recorded_at=row["now"], lease_until=grant.lease_until)

    return [await _verdict(context, request, decided, batch) for request in asked]


@dataclass(frozen=True, slots=True)
class _CommandContext:
    """The data for some commands: the locked rows by attempt, and the receipts of earlier messages."""

    rows: dict[str, Row]
    receipts: KnownReceipts
    several: bool

    def row_of(self, request: CommandRequest) -> Row | GoesAlone:
        """Return the attempt's row after checking the secret. Raises ApiError."""
        row = self.rows.get(request.command.attempt.attempt_id)
        if self.several and (row is None or row["task_id"] != request.command.attempt.task_id):
            # The row does not exist, or another transaction has locked it. The command runs again alone and waits for
            # it.
            return ALONE
        return proved(request.session, request.command.attempt, row)


def _locks(
    asked: Sequence[CommandRequest], several: bool, *, single: Statement, free: Statement
) -> list[BoundStatement]:
    """Return the statement that locks the attempts, if there are any.

    In a batch of several commands, `free` skips the attempts that another transaction has locked.
    """
    attempts = [ask.command.attempt for ask in asked]
    if several and attempts:
        attempt_ids, task_ids = (
            sorted(attempt.attempt_id for attempt in attempts),
            sorted(attempt.task_id for attempt in attempts),
        )
        return [(free, {"attempt_ids": attempt_ids, "task_ids": task_ids})]
    return [(single, {"task_id": attempt.task_id, "attempt_id": attempt.attempt_id}) for attempt in attempts]


def _rows(answers: Sequence[Answer]) -> dict[str, Row]:
    """Read the answer to `_locks`."""
    return {row["attempt_id"]: row for answer in answers for row in map(endings.row_of, answer.rows)}


def _may_be_repeated(request: CommandRequest, rows: Mapping[str, Row]) -> bool:
    """Return whether the message may have a receipt.

    A start that was carried out has changed the attempt's state, and so has a report. If the state is still the one
    before, there is no receipt, unless the client has used the message's id for something else. Then the receipt cannot
    be inserted twice, and the command runs again with `known`.
    """
    row = rows.get(request.command.attempt.attempt_id)
    if row is None or request.known:
        return request.known
    return row["attempt_state"] != AttemptState.LEASED if request.report is None else not lease_facts_of(row).may_report


async def _verdict(
    context: _CommandContext,
    request: CommandRequest,
    decide: Callable[[CommandRequest, Row], Awaitable[Receipt | GoesAlone]],
    batch: Batch,
) -> Verdict:
    """Answer one command, with the receipt of its message if there is one. Otherwise, carry it out."""
    try:
        row = context.row_of(request)
        if row is ALONE:
            return ALONE
        receipt = context.receipts.of(request.command)
        if receipt is not None:
            return result_of(receipt, row)
        made = await decide(request, row)
    except ApiError as refused:
        return refused
    if made is ALONE:
        return ALONE
    # Store a receipt for this message id too.
    record(batch, request.command, made)
    return result_of(made, row)


def proved(session: Session, attempt: Attempt, row: Row | None) -> Row:
    """Check that the session has this attempt, and return its row. Raises ApiError."""
    if row is None or row["queue_id"] != session.queue_id:
        raise ApiError(ErrorCode.NOT_FOUND, "the attempt does not exist")
    secret_fits = attempt.lease_secret.matches(row["lease_secret_sha256"])
    if not secret_fits or (row["instance_id"], row["epoch"]) != (session.instance_id, attempt.epoch):
        raise ApiError(ErrorCode.INVALID_PROOF, "the epoch, secret or instance of the attempt is wrong")
    if row["revision"] != session.revision:
        raise instances.fenced()
    return row


async def _refuse_starts(
    tx: Transaction, ledger: Ledger, scope: Scope, context: _CommandContext, asked: Sequence[CommandRequest]
) -> set[CommandRequest]:
    """Count the starts in their time windows. Return the commands above the limit.

    The lock of a window's row puts its starts in order. A start may have read the clock before it waited for a lock, at
    most `transaction_s` ago. It still finds the count of its window, because only older windows are deleted.
    """
    limit, window_ms = ledger.start_limit
    if limit is None or window_ms is None:
        return set()
    windows: dict[datetime, list[CommandRequest]] = {}
    for request in asked:
        if request.report is None and (at := _may_start(context, request, scope.limits)) is not None:
            windows.setdefault(window_start(at, window_ms), []).append(request)
    refused: set[CommandRequest] = set()
    for start, those in sorted(windows.items(), key=lambda item: item[0]):
        window: dict[str, Any] = {"queue_id": scope.queue_id, "window_start": start}
        await tx.execute(sql.COUNT_STARTS, window | {"starts": len(those)})
        ((counted,),) = await tx.fetch(sql.STARTS, window)
        over = min(len(those), max(0, counted - limit))
        if over:
            refused.update(those[-over:])
            await tx.execute(sql.UNCOUNT_STARTS, {"the_queue_id": scope.queue_id, "the_window": start, "starts": over})
        if counted == len(those):
            oldest = start - timedelta(seconds=scope.limits.transaction_s)
            await tx.execute(sql.FORGET_WINDOWS, {"queue_id": scope.queue_id, "window_start": oldest})
    return refused


def _may_start(context: _CommandContext, request: CommandRequest, limits: Limits) -> datetime | None:
    """Return when an attempt would start, or None if this command does not start one."""
    try:
        row = context.row_of(request)
        if row is ALONE or context.receipts.of(request.command) is not None:
            return None
        authority.start(lease_facts_of(row), limits.task_lease_s, row["attempt_timeout_ms"], limits.local_margin_s)
    except ApiError:
        return None
    at: datetime = row["now"]
    return at


async def _finish(tx: Transaction, ledger: Ledger, command: Command, row: Row, report: Finish) -> Receipt:
    change = decide.end(
        endings.facts_of(row),
        decide.Report(
            outcome=report.outcome,
            result=report.result,
            error_code=report.error_code,
            retryable=report.retryable,
            retry_after_ms=report.retry_after_ms or 0,
        ),
    )
    if report.receipts is not None:
        change = replace(change, receipts=report.receipts)
    record = Record(
        outcome=report.outcome.value,
        error_code=report.error_code,
        result=report.result,
        retryable=report.retryable,
        may_wait=report.may_wait,
    )
    task = await endings.write(tx, ledger, row, change, record)
    row |= task | {"attempt_state": AttemptState.ENDED.value, "task_state": task["state"]}
    return receipt_of(
        command,
        row,
        recorded_at=task["updated_at"],
        decision=change.decision,
        next_available_at=change.available_at,
    )


async def _keep(tx: Transaction, command: Command, row: Row, report: Finish, most: int) -> Receipt:
    """Store a late report as evidence. Only the first `most` reports of an attempt are stored with their results."""
    ((kept,),) = await tx.fetch(sql.EVIDENCE_COUNT, {"attempt_id": report.attempt.attempt_id})
    digest: str | None = None
    if report.result is not None and kept >= most:
        digest = hashlib.sha256(report.result.encode()).hexdigest()
    await tx.execute(
        sql.INSERT_EVIDENCE,
        {
            "attempt_id": report.attempt.attempt_id,
            "message_id": command.message_id,
            "outcome": report.outcome.value,
            "error_code": report.error_code,
            "result": None if digest else report.result,
            "result_sha256": digest,
            "retryable": report.retryable,
            "received_at": row["now"],
        },
    )
    return receipt_of(command, row, recorded_at=row["now"], disposition=Disposition.EVIDENCE_ONLY)

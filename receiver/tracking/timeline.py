"""Build the entries of the "History" table on a task's page in the dashboard. No I/O.

The entries come from the runs and their attempts, from the audit log of operators' decisions, and from the tries to
store the result.

Until an `exactly_once` body has committed, its run is `uncommitted`, and Orbit's "succeeded" is not shown.
"""

from __future__ import annotations

import json
from datetime import UTC
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol import marker
from orbit.protocol.celery import status_of
from orbit.protocol.http.tasks import OVER
from orbit.protocol.json.values import parse_time

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from datetime import datetime

    from orbit.protocol.http.history import AttemptRecord, AuditEntry, EvidenceRecord
    from orbit.protocol.http.tasks import TaskSummary
    from receiver.core.quarantine.rows import QuarantineEntry

_OUTCOME_TEXTS: Final = {
    "SUCCEEDED": "Succeeded",
    "FAILED": "Failed",
    "NEEDS_REVIEW": "Ended with an unknown effect",
    "CANCELLED": "Cancelled",
    "REVOKED": "Revoked",
    "IGNORED": "Ignored or replaced",
    "RETRIED": "Asked for a retry",
    "REQUEUED": "Asked to be requeued",
}
_INTERRUPTION_TEXTS: Final = {
    "CELERY_RATE_LIMITED": "Put off by its rate limit",
    "LEASE_EXPIRED": "Lost with its worker",
    "UNSTARTED": "Given to a worker that did not start it",
    "UNKNOWN": "Ended with an unknown effect",
}
_PAUSED_FOR_SHUTDOWN: Final = "Paused between two steps, because its worker was stopping"
_DECISION_TEXTS: Final = {"task.retry": "Retried", "task.cancel": "Told to stop", "task.resolve": "Resolved"}


class TimelineEntry(NamedTuple):
    """Something that has happened to a task. `actor` is a worker or an operator, if that is known."""

    at: datetime
    description: str
    detail: str = ""
    actor: str = ""


def orbit_timeline(
    runs: Sequence[TaskSummary], attempts: Sequence[AttemptRecord], audits: Mapping[str, Sequence[AuditEntry]]
) -> list[TimelineEntry]:
    """Return the entries for what Orbit knows. `attempts` are those of the last run, and `audits` are by run id."""
    # If an operator has ended a run, the entry for that decision replaces the one for its outcome.
    ended = [run for run in runs if run.state in OVER and not any(map(_ends_run, audits.get(run.task_id, ())))]
    return [
        *_attempt_entries(attempts, skip_last_end=bool(runs) and runs[-1] in ended),
        *(_outcome_entry(run) for run in ended if not run.uncommitted),
        *(_decision_entry(entry) for entries in audits.values() for entry in entries if _is_operator_decision(entry)),
    ]


def late_success_timeline(task_id: str, attempts: Sequence[AttemptRecord]) -> list[TimelineEntry]:
    """Return an entry for each success that a worker has reported after its lease. Orbit only keeps it as evidence."""
    return [
        TimelineEntry(_parse_time(report.received_at), "Reported a success too late", "", attempt.worker or "")
        for attempt in attempts
        for report in attempt.evidence
        if _shows_finished_work(task_id, report)
    ]


def _shows_finished_work(task_id: str, report: EvidenceRecord) -> bool:
    """A worker also reports a success when it has only handed an `exactly_once` task back."""
    result = bytes(report.result).decode() if report.result else None
    return report.outcome == "SUCCEEDED" and not marker.awaits_body(task_id, result)


def result_timeline(refusal: QuarantineEntry | None, cause: str, stored_at: datetime | None) -> list[TimelineEntry]:
    """Return the entries for the tries to commit a result or an `exactly_once` body.

    `refusal` is the result's row in the quarantine, if a try has failed. That row only has the times of the first and
    the last failure, and of the last requested retry. `cause` describes the last failure.
    """
    entries = [] if refusal is None else _refusal_entries(refusal, cause)
    if stored_at is not None:
        entries.append(TimelineEntry(stored_at, "Committed"))
    return [entry._replace(at=entry.at.replace(tzinfo=UTC)) for entry in entries]


def _refusal_entries(refusal: QuarantineEntry, cause: str) -> list[TimelineEntry]:
    entries = [TimelineEntry(refusal.first_seen_at, "Rolled back")]
    if (retry := refusal.retry) is not None:
        failures = "1 failure" if retry.failures == 1 else f"{retry.failures:,} failures"
        entries.append(TimelineEntry(retry.at, f"Retry requested, after {failures}"))
    if refusal.times_seen > (retry.failures if retry else 1):
        entries.append(TimelineEntry(refusal.last_seen_at, f"Rolled back, {refusal.times_seen:,} times in all", cause))
    else:
        entries[0] = entries[0]._replace(detail=cause)
    return entries


def _is_operator_decision(entry: AuditEntry) -> bool:
    """Whether an audit entry is a retry, cancellation or resolution that somebody has asked for.

    A worker also cancels its own run, to report Celery's retry or a revocation. That does not count.
    """
    if entry.action == "task.cancel":
        # "by" is the name of the user on whose behalf the call was made, as from the dashboard.
        return _ends_run(entry) or "by" in json.loads(bytes(entry.details))
    return entry.action in _DECISION_TEXTS


def _ends_run(entry: AuditEntry) -> bool:
    """Whether an audited action has ended the run at once. A running task is only asked to stop."""
    return entry.action == "task.resolve" or json.loads(bytes(entry.details)).get("state") == "CANCELLED"


def _outcome_entry(run: TaskSummary) -> TimelineEntry:
    # Celery's retry, Ignore and revocation have no states of their own in Orbit. `status_of` finds them by their codes.
    status = status_of(run.state, run.error_code or run.cause, run.uncommitted)
    # A run gets the error code CELERY_REQUEUED in two cases: it pauses because its worker is stopping, or the task has
    # raised Celery's Reject. After Reject, `cause` names that exception. So the bare code as the cause means a pause.
    if run.cause == "CELERY_REQUEUED":
        return TimelineEntry(_parse_time(run.updated_at), _PAUSED_FOR_SHUTDOWN, "", run.worker or "")
    shows_cause = status in {"FAILED", "NEEDS_REVIEW", "RETRIED"} and run.cause != "CELERY_RETRY"
    return TimelineEntry(
        _parse_time(run.updated_at),
        _OUTCOME_TEXTS.get(status, status),
        (shows_cause and run.cause) or "",
        run.worker or "",
    )


def _attempt_entries(attempts: Sequence[AttemptRecord], *, skip_last_end: bool) -> Iterator[TimelineEntry]:
    """Yield the start and the end of each attempt. `skip_last_end` is for a run whose outcome has its own entry."""
    for attempt in attempts:
        if attempt.started_at:
            yield TimelineEntry(_parse_time(attempt.started_at), "Taken by a worker", "", attempt.worker or "")
        if attempt.ended_at and not (skip_last_end and attempt is attempts[-1]):
            description = _INTERRUPTION_TEXTS.get(attempt.error_code or "") or _INTERRUPTION_TEXTS.get(
                attempt.outcome or ""
            )
            # With WORKER_STOPPED, the outcome is FAILED if the task has paused by itself between two steps, and UNKNOWN
            # if the worker had to interrupt it.
            if (attempt.outcome, attempt.error_code) == ("FAILED", "WORKER_STOPPED"):
                description = _PAUSED_FOR_SHUTDOWN
            yield TimelineEntry(
                _parse_time(attempt.ended_at),
                description or "Failed",
                "" if description else attempt.error_code or "",
                attempt.worker or "",
            )


def _decision_entry(entry: AuditEntry) -> TimelineEntry:
    details = json.loads(bytes(entry.details))
    evidence = json.loads(bytes(entry.evidence), parse_int=str) if entry.evidence else ""
    description = _DECISION_TEXTS[entry.action]
    if outcome := details.get("outcome"):
        description = f"{description} as {outcome.lower()}"
    elif _ends_run(entry):
        description = "Cancelled"
    return TimelineEntry(
        _parse_time(entry.at), description, str(evidence), details.get("by") or "a command or a program"
    )


def _parse_time(text: str) -> datetime:
    return parse_time(text, "time")

"""A task's runs, its attempts and people's decisions as one sequence. No I/O."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.celery import status_of
from orbit.protocol.http.tasks import OVER
from orbit.protocol.json.values import parse_time

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from datetime import datetime

    from orbit.protocol.http.history import AttemptRecord, AuditEntry
    from orbit.protocol.http.tasks import TaskSummary

_ENDS: Final = {
    "SUCCEEDED": "Succeeded",
    "FAILED": "Failed",
    "NEEDS_REVIEW": "Interrupted",
    "CANCELLED": "Cancelled",
    "REVOKED": "Revoked",
    "IGNORED": "Ignored or replaced",
    "RETRIED": "Asked for a retry",
    "REQUEUED": "Asked to be requeued",
    "NOT_COMMITTED": "Handed to a transaction",
    "BODY_FAILED": "Handed to a transaction",
}
_EARLY_ENDS: Final = {
    "CELERY_RATE_LIMITED": "Put off by its rate limit",
    "LEASE_EXPIRED": "Lost with its worker",
    "UNSTARTED": "Given to a worker that did not start it",
    "UNKNOWN": "Interrupted",
}
_DECISIONS: Final = {"task.retry": "Retried", "task.cancel": "Told to stop", "task.resolve": "Resolved"}


class Step(NamedTuple):
    """Something that has happened to a task. `who` is a worker or a person, if that is known."""

    at: datetime
    what: str
    detail: str = ""
    who: str = ""


def steps_of(
    runs: Sequence[TaskSummary], attempts: Sequence[AttemptRecord], audits: Mapping[str, Sequence[AuditEntry]]
) -> list[Step]:
    """Return the steps in the order of time. `attempts` are those of the last run, and `audits` are by run."""
    if not runs:
        return []
    # Where a person has ended a run, that decision stands for its end.
    ended = [one for one in runs if one.state in OVER and not any(map(_is_end, audits.get(one.task_id, ())))]
    steps = [
        Step(_time(runs[0].created_at), "Sent"),
        *_of_attempts(attempts, ends_run=runs[-1] in ended),
        *map(_end, ended),
        *(_decision(one) for entries in audits.values() for one in entries if _is_decision(one)),
    ]
    return sorted(steps, key=lambda one: one.at)


def _is_decision(entry: AuditEntry) -> bool:
    """A worker cancels its own run to report Celery's retry or a revocation, which is nobody's decision."""
    if entry.action == "task.cancel":
        return _is_end(entry) or "by" in json.loads(bytes(entry.details))
    return entry.action in _DECISIONS


def _is_end(entry: AuditEntry) -> bool:
    return entry.action == "task.resolve" or json.loads(bytes(entry.details)).get("state") == "CANCELLED"


def _end(run: TaskSummary) -> Step:
    status = status_of(run.state, run.error_code or run.cause, run.uncommitted)
    is_telling = status in {"FAILED", "NEEDS_REVIEW", "RETRIED"} and run.cause != "CELERY_RETRY"
    return Step(_time(run.updated_at), _ENDS.get(status, status), (is_telling and run.cause) or "", run.worker or "")


def _of_attempts(attempts: Sequence[AttemptRecord], *, ends_run: bool) -> Iterator[Step]:
    for one in attempts:
        if one.started_at:
            yield Step(_time(one.started_at), "Started", "", one.worker or "")
        if one.ended_at and not (ends_run and one is attempts[-1]):
            what = _EARLY_ENDS.get(one.error_code or "") or _EARLY_ENDS.get(one.outcome or "")
            yield Step(_time(one.ended_at), what or "Failed", "" if what else one.error_code or "", one.worker or "")


def _decision(entry: AuditEntry) -> Step:
    details = json.loads(bytes(entry.details))
    evidence = json.loads(bytes(entry.evidence), parse_int=str) if entry.evidence else ""
    what = _DECISIONS[entry.action]
    if outcome := details.get("outcome"):
        what = f"{what} as {outcome.lower()}"
    elif _is_end(entry):
        what = "Cancelled"
    return Step(_time(entry.at), what, str(evidence), details.get("by") or "a command or a program")


def _time(text: str) -> datetime:
    return parse_time(text, "time")

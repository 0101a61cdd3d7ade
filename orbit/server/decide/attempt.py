"""Decide how the end of an attempt changes its task. No SQL, no clock.

Two facts are important. `effect_uncertain` means that an earlier
attempt may have had an unknown effect; only a success that counts, or a person, removes this mark. A stored request to
cancel prevents all later attempts.

| what ended the attempt         | another attempt is possible   | no other attempt is possible             |
| ------------------------------ | ----------------------------- | ---------------------------------------- |
| SUCCEEDED                      | SUCCEEDED, certain again      | the same                                 |
| FAILED, not retryable          | FAILED, or NEEDS_REVIEW after uncertainty | the same                     |
| FAILED, retryable              | WAITING: RETRYABLE_FAILURE    | FAILED, or NEEDS_REVIEW after uncertainty |
| UNKNOWN or lease over, started | WAITING: IDEMPOTENT_UNKNOWN   | NEEDS_REVIEW                             |
| lease over, never started      | WAITING: UNSTARTED_LEASE_EXPIRED | FAILED, or NEEDS_REVIEW after uncertainty |
| CANCELLED, after a request     | CANCELLED, or NEEDS_REVIEW after uncertainty | the same                  |

"After uncertainty" means that `effect_uncertain` is set. Another attempt is possible if an attempt is left, if it can
start before both deadlines, if nobody asked to cancel the task, and, after an unknown effect, if the task was declared
IDEMPOTENT.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final

from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.http.tasks import EventType, RecoverySafety, TaskState
from orbit.protocol.retry import retry_delay_ms
from orbit.protocol.worker.attempt import Decision, Outcome
from orbit.server.decide.task import Change


class Lapse(StrEnum):
    """How an attempt can end without a report that counts."""

    LEASE_OVER = "LEASE_OVER"


LEASE_EXPIRED: Final = "LEASE_EXPIRED"
"""The error code of a task whose worker started it and then stopped reporting."""
UNSTARTED: Final = "UNSTARTED_LEASE_EXPIRED"
"""The error code of a task whose last attempt was assigned but never started."""
DEADLINE_EXCEEDED: Final = "DEADLINE_EXCEEDED"
"""The error code of a task that was still waiting at its deadline or latest start."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The facts about a task and its newest attempt, from their locked rows. `now` is the time of the database.

    `attempt_count` includes the attempt that ends. `started` is true if it was allowed to run.
    """

    now: datetime
    attempt_id: str
    attempt_count: int
    started: bool
    cancel_requested: bool
    effect_uncertain: bool
    recovery_safety: RecoverySafety
    max_attempts: int
    initial_delay_ms: int
    max_delay_ms: int
    deadline_at: datetime
    latest_start_at: datetime | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """A worker's report that counts. `result` is canonical JSON text. `retry_after_ms` is the shortest wait."""

    outcome: Outcome
    result: str | None = field(default=None, repr=False)
    error_code: str | None = None
    retryable: bool = False
    retry_after_ms: int = 0


_EVENTS: Final = {
    TaskState.SUCCEEDED: EventType.SUCCEEDED,
    TaskState.FAILED: EventType.FAILED,
    TaskState.CANCELLED: EventType.CANCELLED,
    TaskState.NEEDS_REVIEW: EventType.NEEDS_REVIEW,
}


def end(facts: Facts, what: Report | Lapse) -> Change:
    """Decide how the end of an attempt changes its task.

    Raises ApiError STATE_CONFLICT for a CANCELLED report if nobody asked to cancel the task.
    """
    if isinstance(what, Lapse):
        if facts.started:
            return _unknown(facts, LEASE_EXPIRED)
        return _failed(facts, UNSTARTED, None, Decision.UNSTARTED_LEASE_EXPIRED)
    match what.outcome:
        case Outcome.SUCCEEDED:
            return _change(TaskState.SUCCEEDED, facts.attempt_id, result=what.result)
        case Outcome.FAILED:
            again = Decision.RETRYABLE_FAILURE if what.retryable else None
            return _failed(facts, what.error_code, what.result, again, what.retry_after_ms)
        case Outcome.UNKNOWN:
            return _unknown(facts, what.error_code)
        case Outcome.CANCELLED:
            if not facts.cancel_requested:
                raise ApiError(ErrorCode.STATE_CONFLICT, "nobody has asked to cancel this task")
            return _final(facts, TaskState.CANCELLED, what.error_code, what.result, None)


def overdue(
    now: datetime, *, deadline_at: datetime, latest_start_at: datetime | None, effect_uncertain: bool
) -> Change | None:
    """Decide the end of a WAITING task after its deadline or latest start, or return None before that."""
    if now < deadline_at and (latest_start_at is None or now < latest_start_at):
        return None
    if effect_uncertain:
        return _review(None, DEADLINE_EXCEEDED, Decision.DEADLINE_EXCEEDED)
    return _change(TaskState.FAILED, None, decision=Decision.DEADLINE_EXCEEDED, error_code=DEADLINE_EXCEEDED)


def _unknown(facts: Facts, error_code: str | None) -> Change:
    """The effect is unknown. Another attempt is only safe if the task was declared IDEMPOTENT."""
    if facts.cancel_requested or facts.recovery_safety is not RecoverySafety.IDEMPOTENT:
        return _review(facts.attempt_id, error_code, Decision.RECONCILIATION_REQUIRED)
    again = _again(facts, Decision.IDEMPOTENT_UNKNOWN, uncertain=True)
    return again if isinstance(again, Change) else _review(facts.attempt_id, error_code, again)


def _failed(
    facts: Facts, error_code: str | None, result: str | None, again: Decision | None, floor_ms: int = 0
) -> Change:
    """The attempt certainly failed, or never started. `again` is the reason why another attempt is allowed."""
    reason: Decision | None = None
    # After a request to cancel, there is no other attempt. This needs no `decision`.
    if again is not None and not facts.cancel_requested:
        following = _again(facts, again, uncertain=facts.effect_uncertain, floor_ms=floor_ms)
        if isinstance(following, Change):
            return following
        reason = following
    return _final(facts, TaskState.FAILED, error_code, result, reason)


def _final(
    facts: Facts, state: TaskState, error_code: str | None, result: str | None, decision: Decision | None
) -> Change:
    """End the task. If the effect of an earlier attempt is unknown, it needs review instead."""
    if facts.effect_uncertain:
        return _review(facts.attempt_id, error_code, decision or Decision.RECONCILIATION_REQUIRED)
    return _change(state, facts.attempt_id, decision=decision, result=result, error_code=error_code)


def _again(facts: Facts, decision: Decision, *, uncertain: bool, floor_ms: int = 0) -> Change | Decision:
    """Schedule the next attempt, at least `floor_ms` from now, or return why it is not possible."""
    if uncertain and facts.recovery_safety is not RecoverySafety.IDEMPOTENT:
        return Decision.RECONCILIATION_REQUIRED
    if facts.attempt_count >= facts.max_attempts:
        return Decision.ATTEMPT_LIMIT
    backoff_ms = retry_delay_ms(
        facts.attempt_count,
        initial_delay_ms=facts.initial_delay_ms,
        max_delay_ms=facts.max_delay_ms,
        attempt_id=facts.attempt_id,
    )
    delay_ms = max(backoff_ms, floor_ms)
    available_at = facts.now + timedelta(milliseconds=delay_ms)
    if available_at >= facts.deadline_at or (
        facts.latest_start_at is not None and available_at >= facts.latest_start_at
    ):
        return Decision.DEADLINE_EXCEEDED
    return Change(
        state=TaskState.WAITING,
        event_type=EventType.REQUEUED,
        effect_uncertain=uncertain,
        attempt_id=facts.attempt_id,
        decision=decision,
        delay_ms=delay_ms,
        available_at=available_at,
    )


def _review(attempt_id: str | None, error_code: str | None, decision: Decision) -> Change:
    """The task needs review by a person. A result stays in the attempt."""
    return _change(TaskState.NEEDS_REVIEW, attempt_id, decision=decision, error_code=error_code, effect_uncertain=True)


def _change(
    state: TaskState,
    attempt_id: str | None,
    *,
    decision: Decision | None = None,
    effect_uncertain: bool = False,
    result: str | None = None,
    error_code: str | None = None,
) -> Change:
    return Change(
        state=state,
        event_type=_EVENTS[state],
        result=result,
        error_code=error_code,
        effect_uncertain=effect_uncertain,
        attempt_id=attempt_id,
        decision=decision,
    )

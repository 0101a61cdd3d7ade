"""Decide whether an attempt may start, continue or report, and until when. No SQL, no clock.

An attempt is active if it is the newest one of its task, has not ended, and its lease has not expired. To start, there
must also be no request to cancel, and it must be before the deadline and the latest start.
To renew or report, an active lease is enough, even after a request to cancel.

A lease never lasts longer than the task's deadline or the attempt's timeout. Before the start, it also ends at the
latest start. So the sweeper only has to look for expired leases.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.worker.attempt import AttemptState


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseFacts:
    """The facts about an attempt and its task. `now` is the database's time. `newest`: there is no later attempt."""

    now: datetime
    state: AttemptState
    newest: bool
    lease_until: datetime
    timeout_at: datetime | None
    deadline_at: datetime
    latest_start_at: datetime | None
    cancel_requested: bool

    @property
    def active(self) -> bool:
        """Whether the attempt is active."""
        return self.newest and self.state is not AttemptState.ENDED and self.now < self.lease_until

    @property
    def may_report(self) -> bool:
        """Whether a report counts. The attempt must have started and still have its lease."""
        return self.active and self.state is AttemptState.RUNNING


@dataclass(frozen=True, slots=True)
class Grant:
    """How long an attempt may continue. `timeout_at` is fixed when it starts."""

    lease_until: datetime
    timeout_at: datetime | None


def reserve(now: datetime, lease_s: float, *, deadline_at: datetime, latest_start_at: datetime | None) -> datetime:
    """Return the end of the lease of a new attempt. It is later than `now` if the task may still start."""
    return _earliest(now + timedelta(seconds=lease_s), deadline_at, latest_start_at)


def start(facts: LeaseFacts, lease_s: float, attempt_timeout_ms: int, margin_s: float) -> Grant:
    """Permit the execution. Its timeout begins now. Raises ApiError STATE_CONFLICT or STALE_EPOCH.

    A worker stops `margin_s` before the end of its time. If no more time than this is left, the start is refused,
    because the worker would not call the handler, and the effect of the started task would be uncertain.
    """
    _require_lease(facts)
    if facts.state is AttemptState.RUNNING:
        raise ApiError(ErrorCode.STATE_CONFLICT, "the attempt was already started with another message id")
    if facts.cancel_requested:
        raise ApiError(ErrorCode.STATE_CONFLICT, "somebody asked to cancel the task")
    timeout_at = facts.now + timedelta(milliseconds=attempt_timeout_ms)
    until = _earliest(facts.now + timedelta(seconds=lease_s), timeout_at, facts.deadline_at)
    too_late = facts.latest_start_at is not None and facts.now >= facts.latest_start_at
    if too_late or until - facts.now <= timedelta(seconds=margin_s):
        raise ApiError(ErrorCode.STATE_CONFLICT, "it is too late to start the task")
    return Grant(until, timeout_at)


def renew(facts: LeaseFacts, lease_s: float) -> Grant:
    """Extend the lease within the attempt's time limits. Raises ApiError STATE_CONFLICT or STALE_EPOCH."""
    _require_lease(facts)
    latest_start_at = facts.latest_start_at if facts.state is AttemptState.LEASED else None
    until = _earliest(facts.now + timedelta(seconds=lease_s), facts.timeout_at, facts.deadline_at, latest_start_at)
    return Grant(until, facts.timeout_at)


def _require_lease(facts: LeaseFacts) -> None:
    if not facts.newest:
        raise ApiError(ErrorCode.STALE_EPOCH, "a later attempt of the task has begun")
    if not facts.active:
        raise ApiError(ErrorCode.STATE_CONFLICT, "the attempt has no lease any more")


def _earliest(first: datetime, *others: datetime | None) -> datetime:
    return min([first, *(moment for moment in others if moment is not None)])

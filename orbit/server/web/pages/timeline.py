"""The attempts of a task on a common scale. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.celery import CONTINUED
from orbit.protocol.worker.attempt import Decision

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from datetime import datetime

WIDTH: Final = 1000.0
DECISIONS: Final[Mapping[str, str]] = {
    Decision.RETRYABLE_FAILURE: "It is tried again, because the worker said that this may help.",
    Decision.IDEMPOTENT_UNKNOWN: "It is tried again, because it can be repeated safely.",
    Decision.UNSTARTED_LEASE_EXPIRED: "It is tried again, because the worker had not started.",
    Decision.ATTEMPT_LIMIT: "It is not tried again, because it has no attempts left.",
    Decision.DEADLINE_EXCEEDED: "It is not tried again, because its time is over.",
    Decision.RECONCILIATION_REQUIRED: "It is not tried again, because nobody knows what it has already done.",
}
"""What Orbit decided after an attempt, and why."""

_LEAST: Final = 4.0
"""The width of a period that is too short to be seen."""


class Attempt(NamedTuple):
    """One attempt. The times are None as long as they have not come."""

    epoch: int
    state: str
    instance_id: str
    leased_at: datetime
    lease_until: datetime
    started_at: datetime | None
    ended_at: datetime | None
    outcome: str | None
    decision: str | None
    next_available_at: datetime | None
    late_reports: int
    error_code: str | None = None
    worker: str | None = None

    @property
    def kind(self) -> str:
        """How it ended, or its state."""
        return CONTINUED.get(self.error_code or "") or self.outcome or self.state


class Line(NamedTuple):
    """An attempt on the scale: when a worker had it, and when it ran, from 0 to WIDTH. `seconds` is how long it ran."""

    attempt: Attempt
    had_at: float
    had_for: float
    ran_at: float
    ran_for: float
    seconds: float | None


def end_of(attempts: Sequence[Attempt], now: datetime) -> datetime:
    """Return when the last attempt ended, or `now` if one still runs."""
    return max((attempt.ended_at or now for attempt in attempts), default=now)


def lines(attempts: Sequence[Attempt], begin: datetime, now: datetime) -> list[Line]:
    """Place attempts between `begin` and the end of the last one."""
    end = end_of(attempts, now)
    scale = WIDTH / max((end - begin).total_seconds(), 0.001)

    def place(first: datetime, last: datetime) -> tuple[float, float]:
        at = min(max(0.0, (first - begin).total_seconds() * scale), WIDTH - _LEAST)
        return round(at, 1), round(min(max(_LEAST, (last - first).total_seconds() * scale), WIDTH - at), 1)

    found = []
    for attempt in attempts:
        until = attempt.ended_at or now
        ran = (0.0, 0.0) if attempt.started_at is None else place(attempt.started_at, until)
        seconds = None if attempt.started_at is None else (until - attempt.started_at).total_seconds()
        found.append(Line(attempt, *place(attempt.leased_at, until), *ran, seconds))
    return found

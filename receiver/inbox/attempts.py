"""For a function that has its own rules for retries, as a Celery task has: its attempt, and its two answers.

The result stays one delivery through all tries. So after a restore, a replay has only one call to make for it.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Final

ATTEMPTS: Final[ContextVar[Mapping[str, int] | None]] = ContextVar("receiver_attempts", default=None)
"""The attempts of the deliveries whose events the running transaction stores, by the events' ids."""

RETRYING: Final = "retry"
"""The cause of a delivery that waits because its function has asked for that. It is no failure, and is not hurried."""


def attempt_of(event_id: str) -> int:
    """Return the attempt of an event's delivery, counted from 1, or 0 if it has none, as in a replay."""
    return (ATTEMPTS.get() or {}).get(event_id, 0)


class Retrying(Exception):
    """Roll back, and deliver the event again after `delay_s`. `error` is the reason."""

    def __init__(self, error: Exception, delay_s: float) -> None:
        super().__init__(error, delay_s)
        self.error = error
        self.delay_s = delay_s


class GivingUp(Exception):
    """Roll back, and discard the event. `end` describes `error` for the task that announces the failure."""

    def __init__(self, error: Exception, end: Mapping[str, object]) -> None:
        super().__init__(error, end)
        self.error = error
        self.end = end

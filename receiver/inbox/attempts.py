"""Lets a function that runs in the inbox's transaction have its own rules for retries, as a Celery task has.

The function reads the number of its attempt with `attempt_of`, and raises `Retrying` or `GivingUp` to say what follows
a failure. Through all tries, Orbit delivers the same event again, and no new task is created. So after a restore of the
database, a replay has only one call to make for it.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Final

ATTEMPTS: Final[ContextVar[Mapping[str, int] | None]] = ContextVar("receiver_attempts", default=None)
"""The attempts of the deliveries whose events the running transaction stores, by the events' ids."""

RETRYING: Final = "retry"
"""The cause that is stored for a delivery whose function has asked for a retry. It is no failure, nor retried early."""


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
    """Roll back, and discard the event. `end` describes `error` for the task that runs the failure's hooks."""

    def __init__(self, error: Exception, end: Mapping[str, object]) -> None:
        super().__init__(error, end)
        self.error = error
        self.end = end

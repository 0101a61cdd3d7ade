"""Lets a function that runs in the inbox's transaction have its own rules for retries, as a Celery task has.

The inbox's transaction is the one that stores a result event. The function in it is usually the body of an
`exactly_once` task. It reads the number of its attempt with `attempt_of`, and raises `Retrying` or `GivingUp` to say
what follows a failure.

A retry creates no new task: Orbit delivers the same event again. So however many tries it took, there is only one
event. When events are replayed after a restore of the database, the function is therefore called only once for it.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Final

ATTEMPTS: Final[ContextVar[Mapping[str, int] | None]] = ContextVar("receiver_attempts", default=None)
"""For each event that the running transaction stores, by its id: which attempt at delivering it this is."""

RETRYING: Final = "retry"
"""The cause that Orbit stores for a delivery whose function has raised `Retrying`. Status reports do not count such a
delivery as a failure. The receiver retries failed deliveries early, as after a fix, but lets this one wait for its
delay.
"""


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
    """Roll back, and discard the event without another try.

    An internal task then runs Celery's failure hooks. `end` is the serialised form of `error` for its message.
    """

    def __init__(self, error: Exception, end: Mapping[str, object]) -> None:
        super().__init__(error, end)
        self.error = error
        self.end = end

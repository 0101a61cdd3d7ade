"""Lets a function that runs in the inbox's transaction have its own rules for retries, as a Celery task has.

A retry creates no new task: Orbit delivers the same event again. A replay after a restore therefore finds only one
event, however many tries it took.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Final

ATTEMPTS: Final[ContextVar[Mapping[str, int] | None]] = ContextVar("receiver_attempts", default=None)
"""For each event that the running transaction stores, by its id: which attempt at delivering it this is."""

RETRYING: Final = "retry"
"""The cause that Orbit keeps with a delivery after `Retrying`.

It marks the delivery as waiting on purpose, so it is neither counted as a failure nor sent again early.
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

    `end` is `error` in serialised form, for the internal task that runs Celery's failure hooks.
    """

    def __init__(self, error: Exception, end: Mapping[str, object]) -> None:
        super().__init__(error, end)
        self.error = error
        self.end = end

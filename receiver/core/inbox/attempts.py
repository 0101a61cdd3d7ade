"""Tells the code in the inbox's transaction which attempt at delivering its event this is."""

from __future__ import annotations

from collections.abc import Mapping, Set
from contextvars import ContextVar
from typing import Final

ATTEMPTS: Final[ContextVar[Mapping[str, int] | None]] = ContextVar("receiver_attempts", default=None)
"""For each event that the running transaction stores, by its id: which attempt at delivering it this is."""
FIRST_DELIVERIES: Final[ContextVar[Set[str]]] = ContextVar("receiver_first_deliveries", default=frozenset())
"""The ids of those that Orbit has never sent before. A first attempt can be repeated, as after a restart."""

RETRYING: Final = "retry"
"""The cause that releases up to 0.14.0 have stored with a delivery whose `exactly_once` task had asked for a retry.

It marks the delivery as waiting on purpose, so it is neither counted as a failure nor sent again early.
"""


def attempt_of(event_id: str) -> int:
    """Return the attempt of an event's delivery, counted from 1, or 0 if it has none, as in a replay."""
    return (ATTEMPTS.get() or {}).get(event_id, 0)

"""Which events of one subject the function gets, and in which order. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import datetime

    from orbit.protocol.events.event import Event


class Stored(NamedTuple):
    """A row of the inbox."""

    event: Event
    applied: bool
    pruned: bool
    accepted_at: datetime


def to_call(history: Iterable[Stored]) -> list[Event]:
    """Return the events, oldest first, that a live handler gets too.

    A pruned result cannot be written again. So nothing before it is either, which would take its place.
    """
    # Within a task the version decides, even if Orbit's clock went back.
    latest: dict[str, datetime] = {}
    timed = []
    for one in sorted((one for one in history if one.applied), key=lambda one: one.event.task_version):
        event = one.event
        latest[event.task_id] = max(event.occurred_at, latest.get(event.task_id, event.occurred_at))
        timed.append((latest[event.task_id], one))
    events: list[Event] = []
    for _, one in sorted(timed, key=lambda pair: (pair[0], bool(pair[1].event.retry_of))):
        events = [] if one.pruned else [*events, one.event]
    return events

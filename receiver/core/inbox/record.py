"""Converts a result event into the column values of the two rows that `store` writes for it. No I/O."""

from __future__ import annotations

from typing import NamedTuple

from orbit.protocol.events.event import RESULT_EVENT_TYPES, Event
from receiver.core.inbox.outcome import InvalidEvent


class Record(NamedTuple):
    """An event, with the values for its row in the inbox and for its task's view."""

    event: Event
    event_id: str
    task_id: str
    inbox: dict[str, str]
    view: dict[str, str | int | None]

    def __repr__(self) -> str:
        return f"Record({self.event_id!r})"


def record_of(event: Event, *, consumer_name: str, queue_id: str) -> Record:
    """Return the rows of `event` for one consumer and queue.

    Raises InvalidEvent if it is from another queue or not a result event.
    """
    if event.queue_id != queue_id:
        raise InvalidEvent("is from another queue")
    if event.event_type not in RESULT_EVENT_TYPES:
        raise InvalidEvent("is not a result event")
    scope = {"consumer_name": consumer_name, "queue_id": queue_id}
    return Record(
        event=event,
        event_id=event.event_id,
        task_id=event.task_id,
        inbox={**scope, "event_id": event.event_id, "event": event.text, "event_sha256": event.sha256},
        view={
            **scope,
            "task_id": event.task_id,
            "task_version": event.task_version,
            "last_event_id": event.event_id,
            "state": event.state,
            # The view always has the result of its last event, even if an earlier one had another.
            "result": event.result,
        },
    )

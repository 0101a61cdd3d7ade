"""Read the receiver's tables for a person, and print the rows."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.mysql.lane import Lane
from orbit.protocol.json.values import format_time
from orbit.terminal.lines import word
from receiver.inbox.look import Look

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.terminal.lines import Members
    from receiver.inbox.look import StoredEvent
    from receiver.settings import Settings

EVENT_FIRST: Final = (
    "accepted_at",
    "outcome",
    "event_type",
    "task_id",
    "task_version",
    "event_id",
    "error_code",
    "key",
    "handler",
)


ID_IN_TEXT: Final = "event_id_in_text"
"""Only shown if somebody has changed the id of the row, or has copied the row."""


@asynccontextmanager
async def looking(settings: Settings) -> AsyncIterator[Look]:
    """Open the tables of the configured receiver."""
    lane = Lane(settings.dsn, name="receiver-look")
    try:
        yield Look(lane, consumer_name=settings.consumer_name, queue_id=settings.credentials.queue_id)
    finally:
        await lane.close()


def members_of(stored: StoredEvent) -> Members:
    """Return the members of an event, with what the inbox knows about it. `event_id` is always that of the row."""
    event = msgspec.json.decode(stored.event, type=dict[str, msgspec.Raw])
    event_id, in_text = word(stored.event_id), event.get("event_id", msgspec.Raw(b"null"))
    return {
        **event,
        "event_id": event_id,
        **({} if bytes(in_text) == bytes(event_id) else {ID_IN_TEXT: in_text}),
        "accepted_at": word(format_time(stored.accepted_at)),
        "outcome": word("applied" if stored.applied else "stale"),
    }

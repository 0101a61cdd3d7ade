"""Read the receiver's tables for a person, and print the rows."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.mysql.lane import Lane
from orbit.protocol.errors import InvalidJSON
from orbit.protocol.json import strict
from orbit.protocol.json.values import format_time
from orbit.terminal.lines import word
from receiver.inbox.look import CALL_S, Look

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
    async with Lane(settings.dsn, name="receiver-look") as lane:
        yield Look(lane, **settings.scope, budget_s=CALL_S)


def members_of(stored: StoredEvent) -> Members:
    """Return the members of an event, with what the inbox knows about it. `event_id` is always that of the row."""
    event_id = word(stored.event_id)
    row = {
        "event_id": event_id,
        "accepted_at": word(format_time(stored.accepted_at)),
        "outcome": word("applied" if stored.applied else "stale"),
    }
    if damaged := damage("event", stored.event, is_object=True):
        return row | damaged
    event = msgspec.json.decode(stored.event, type=dict[str, msgspec.Raw])
    in_text = event.get("event_id", msgspec.Raw(b"null"))
    return event | ({} if bytes(in_text) == bytes(event_id) else {ID_IN_TEXT: in_text}) | row


def document(name: str, text: str) -> Members:
    """Return stored JSON as a member, or its `damage`."""
    return damage(name, text) or {name: msgspec.Raw(text.encode())}


def damage(name: str, text: str, *, is_object: bool = False) -> Members:
    """Return the member `damage` if a stored text cannot be read, and otherwise nothing."""
    data = text.encode()
    try:
        if isinstance(strict.parse(data, max_bytes=len(data)), dict) or not is_object:
            return {}
        reason = "it is not an object"
    except InvalidJSON as error:
        reason = f"{error.reason} at byte {error.offset} of {len(data)}"
    return {"damage": word(f"the stored {name} is cut off or changed: {reason}; run: receiver verify")}

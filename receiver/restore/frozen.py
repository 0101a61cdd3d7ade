"""Read Orbit's copies of events, in order to compare them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from orbit.sdk import OrbitClient

PAGE: Final = 200


async def frozen(client: OrbitClient, subscription_id: str, event_ids: Sequence[str]) -> AsyncIterator[Event]:
    """Yield those that Orbit has and that are valid. Raises OrbitError. Safe to cancel."""
    while event_ids:
        texts = (await client.read_events(subscription_id, list(event_ids[:PAGE]))).texts
        event_ids = event_ids[len(texts) :]
        for text in filter(None, texts):
            try:
                event = Event.parse(text.encode())
            except (InvalidJSON, InvalidValue):
                continue
            yield event

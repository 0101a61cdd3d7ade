"""Read results from the subscription's deliveries, which needs no permission to read their tasks.

All functions raise OrbitError, and are safe to cancel.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol.http.replay import ReplaySource
from orbit.sdk import DeliveryState
from receiver.core.observe.find import EventSummary
from receiver.core.restore.deliveries import MAX_IDS_PER_REQUEST, fetch_events

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.sdk import DeliveryRecord, OrbitClient

UNACKNOWLEDGED_STATES: Final = (DeliveryState.PENDING, DeliveryState.LEASED, DeliveryState.EXPIRED)


async def read_deliveries(client: OrbitClient, subscription_id: str, ids: Sequence[str]) -> list[DeliveryRecord]:
    """Return the deliveries with these ids that Orbit has."""
    deliveries = []
    for start in range(0, len(ids), MAX_IDS_PER_REQUEST):
        batch = list(ids[start : start + MAX_IDS_PER_REQUEST])
        deliveries += (await client.list_deliveries(subscription_id, ids=batch, limit=len(batch))).deliveries
    return deliveries


async def read_summaries(client: OrbitClient, subscription_id: str, ids: Sequence[str]) -> dict[str, EventSummary]:
    """Return the events with these ids that Orbit has, without their results."""
    return {
        event.event_id: msgspec.json.decode(event.text, type=EventSummary)
        async for event in fetch_events(client, subscription_id, ids)
    }


async def find_delivery(client: OrbitClient, subscription_id: str, orbit_id: str) -> DeliveryRecord | None:
    """Return the delivery with this id, or the last one of the task that this id of a task or an event names."""
    event = (await read_summaries(client, subscription_id, [orbit_id])).get(orbit_id)
    task_id = event.task_id if event else orbit_id
    entries = (await client.list_replay(subscription_id, source=ReplaySource.SUBSCRIBED, task_id=task_id)).entries
    delivery_id = (entries and entries[-1].delivery_id) or orbit_id
    return next(iter(await read_deliveries(client, subscription_id, [delivery_id])), None)

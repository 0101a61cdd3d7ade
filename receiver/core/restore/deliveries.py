"""Read and record a subscription's deliveries and events in Orbit.

All functions raise OrbitError, and are safe to cancel.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from orbit.protocol.http.replay import READ_MAX
from orbit.sdk import DeliveryState

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Collection, Sequence

    from orbit.sdk import DeliveryRecord, OrbitClient

PAGE_SIZE: Final = 200
MAX_IDS_PER_REQUEST: Final = 100
"""Orbit takes at most this many ids in one request."""


async def list_tried_deliveries(client: OrbitClient, subscription_id: str) -> list[DeliveryRecord]:
    """Return the deliveries that were sent at least once, and are neither acknowledged nor discarded."""
    deliveries: dict[str, DeliveryRecord] = {}
    # PENDING is read twice. Otherwise, a delivery that goes back from LEASED to PENDING between the first two lists
    # would be in neither.
    for state in (DeliveryState.PENDING, DeliveryState.LEASED, DeliveryState.PENDING, DeliveryState.EXPIRED):
        async for page in delivery_pages(client, subscription_id, state):
            tried = {
                delivery.delivery_id: delivery for delivery in page if delivery.epoch or state is DeliveryState.EXPIRED
            }
            # Orbit lists and sends the oldest first. So after a page of untried deliveries, only the unsent backlog
            # follows, which can be long.
            if not tried:
                break
            deliveries |= tried
    return list(deliveries.values())


async def discarded_in_orbit(client: OrbitClient, subscription_id: str, among: Collection[str]) -> set[str]:
    """Return the deliveries that an operator has discarded. What a closing has discarded is still to be decided."""
    return await filter_by_state(client, subscription_id, DeliveryState.DISCARDED, among)


async def filter_by_state(
    client: OrbitClient, subscription_id: str, state: DeliveryState, among: Collection[str]
) -> set[str]:
    deliveries = await find_deliveries(client, subscription_id, list(among), state)
    return {delivery.delivery_id for delivery in deliveries if not delivery.missed}


async def find_deliveries(
    client: OrbitClient, subscription_id: str, delivery_ids: Sequence[str], state: DeliveryState | None = None
) -> list[DeliveryRecord]:
    list_deliveries = partial(client.list_deliveries, subscription_id, state=state, limit=MAX_IDS_PER_REQUEST)
    pages = [
        await list_deliveries(ids=delivery_ids[start : start + MAX_IDS_PER_REQUEST])
        for start in range(0, len(delivery_ids), MAX_IDS_PER_REQUEST)
    ]
    return [delivery for page in pages for delivery in page.deliveries]


async def find_retried(client: OrbitClient, subscription_id: str, event_ids: Collection[str]) -> set[str]:
    """Return those events that were stored after a discard. A database that has one as discarded was restored.

    Another acknowledged event can be discarded there with good reason: a replay has refused it, and the operator's
    release or credential could not tell Orbit of the discard.
    """
    acknowledged = await find_deliveries_of_events(client, subscription_id, event_ids, DeliveryState.ACKED)
    return {delivery.event_id for delivery in acknowledged if delivery.stored_after_discard}


async def find_deliveries_of_events(
    client: OrbitClient, subscription_id: str, event_ids: Collection[str], state: DeliveryState | None = None
) -> list[DeliveryRecord]:
    ids, deliveries = list(event_ids), []
    list_deliveries = partial(client.list_deliveries, subscription_id, state=state, limit=MAX_IDS_PER_REQUEST)
    for start in range(0, len(ids), MAX_IDS_PER_REQUEST):
        deliveries += (await list_deliveries(event_ids=ids[start : start + MAX_IDS_PER_REQUEST])).deliveries
    return deliveries


async def record_events(
    client: OrbitClient,
    subscription_id: str,
    event_ids: Sequence[str],
    state: DeliveryState,
    *,
    after_discard: bool = False,
) -> dict[str, str]:
    """Give these events' deliveries a state. Return the deliveries' ids by event."""
    delivery_ids: dict[str, str] = {}
    for start in range(0, len(event_ids), READ_MAX):
        recorded = await client.record_events(
            subscription_id, event_ids[start : start + READ_MAX], state, after_discard=after_discard
        )
        delivery_ids |= recorded.delivery_ids
    return delivery_ids


async def list_deliveries_in_state(
    client: OrbitClient, subscription_id: str, state: DeliveryState
) -> list[DeliveryRecord]:
    """Return all deliveries in a state, oldest first."""
    return [delivery async for page in delivery_pages(client, subscription_id, state) for delivery in page]


async def delivery_pages(
    client: OrbitClient, subscription_id: str, state: DeliveryState | None = None
) -> AsyncIterator[list[DeliveryRecord]]:
    """Yield all deliveries, or those in one state, oldest first."""
    after: str | None = None
    while True:
        page = await client.list_deliveries(subscription_id, state=state, after=after, limit=PAGE_SIZE)
        yield page.deliveries
        if page.next is UNSET:
            return
        after = page.next


async def events_in_orbit(client: OrbitClient, subscription_id: str, event_ids: Sequence[str]) -> set[str]:
    """Return those of these events that Orbit still has for the subscription."""
    in_orbit: set[str] = set()
    while event_ids:
        texts = (await client.read_events(subscription_id, list(event_ids[:PAGE_SIZE]))).texts
        # Orbit may answer for only the first of the ids, and has None for an event that it lacks.
        in_orbit.update(event_id for event_id, text in zip(event_ids, texts, strict=False) if text is not None)
        event_ids = event_ids[len(texts) :]
    return in_orbit


async def fetch_events(client: OrbitClient, subscription_id: str, event_ids: Sequence[str]) -> AsyncIterator[Event]:
    """Read events from Orbit by id, skipping missing and invalid ones."""
    while event_ids:
        texts = (await client.read_events(subscription_id, list(event_ids[:PAGE_SIZE]))).texts
        event_ids = event_ids[len(texts) :]
        for text in filter(None, texts):
            try:
                event = Event.parse(text.encode())
            except (InvalidJSON, InvalidValue):
                continue
            yield event

"""What Orbit still has for this receiver: deliveries that wait, and those that it has given up."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import UNSET

from orbit.protocol.json.values import parse_time
from orbit.sdk import DeliveryState

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.sdk import DeliveryRecord, OrbitClient

PAGE: Final = 200
"""At most this many deliveries are read at a time."""

AGAIN: Final = 3
"""From this attempt on, it is no coincidence that an event is not acknowledged."""


class Backlog(NamedTuple):
    """The state of a subscription.

    `behind_s` is the age of the oldest delivery that is not acknowledged. `again` has the events that were sent at
    least AGAIN times. `capped` has the states with more deliveries than were counted.
    """

    enabled: bool
    window: int
    deliveries: dict[DeliveryState, int]
    behind_s: float
    again: list[str]
    capped: tuple[DeliveryState, ...] = ()

    @property
    def expired(self) -> int:
        """The number of deliveries without any attempts left."""
        return self.deliveries[DeliveryState.EXPIRED]

    @property
    def waiting(self) -> int:
        """The number of deliveries that will still be sent, or are being stored."""
        return self.deliveries[DeliveryState.PENDING] + self.deliveries[DeliveryState.LEASED]


async def read_backlog(client: OrbitClient, subscription_id: str) -> Backlog:
    """Ask Orbit. Raises OrbitError. Safe to cancel."""
    subscription = await client.get_subscription(subscription_id)
    first = {
        state: await client.list_deliveries(subscription_id, state=state, limit=PAGE)
        for state in (DeliveryState.PENDING, DeliveryState.LEASED)
    }
    pages = {state: page.deliveries for state, page in first.items()}
    pages[DeliveryState.EXPIRED] = await expired_deliveries(client, subscription_id)
    waiting = [*pages[DeliveryState.PENDING], *pages[DeliveryState.LEASED]]
    return Backlog(
        enabled=subscription.enabled,
        window=subscription.window,
        deliveries={state: len(page) for state, page in pages.items()},
        behind_s=max((_age_s(one.created_at) for one in waiting), default=0.0),
        again=[one.event_id for one in waiting if one.attempts >= AGAIN],
        capped=tuple(state for state, page in first.items() if page.next is not UNSET),
    )


async def expired_deliveries(client: OrbitClient, subscription_id: str) -> list[DeliveryRecord]:
    """Return all that Orbit has given up, oldest first. Raises OrbitError. Safe to cancel.

    Each keeps a place in the window, which bounds their number. One page cannot tell whether they fill it.
    """
    return [one async for page in delivery_pages(client, subscription_id, DeliveryState.EXPIRED) for one in page]


async def delivery_pages(
    client: OrbitClient, subscription_id: str, state: DeliveryState | None = None
) -> AsyncIterator[list[DeliveryRecord]]:
    """Yield all deliveries, or those in one state, oldest first. Raises OrbitError. Safe to cancel."""
    after: str | None = None
    while True:
        page = await client.list_deliveries(subscription_id, state=state, after=after, limit=PAGE)
        yield page.deliveries
        if page.next is UNSET:
            return
        after = page.next


def _age_s(time: str) -> float:
    return max(0.0, (datetime.now(UTC) - parse_time(time, "created_at")).total_seconds())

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
"""At most this many deliveries are read for each state."""

AGAIN: Final = 3
"""From this attempt on, it is no coincidence that an event is not acknowledged."""


class Backlog(NamedTuple):
    """The state of a subscription. Numbers of deliveries end at PAGE.

    `behind_s` is the age of the oldest delivery that is not acknowledged. `again` has the events that were sent at
    least AGAIN times.
    """

    enabled: bool
    window: int
    deliveries: dict[DeliveryState, int]
    behind_s: float
    again: list[str]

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
    pages = {
        state: (await client.list_deliveries(subscription_id, state=state, limit=PAGE)).deliveries
        for state in (DeliveryState.PENDING, DeliveryState.LEASED, DeliveryState.EXPIRED)
    }
    waiting = [*pages[DeliveryState.PENDING], *pages[DeliveryState.LEASED]]
    return Backlog(
        enabled=subscription.enabled,
        window=subscription.window,
        deliveries={state: len(page) for state, page in pages.items()},
        behind_s=max((_age_s(one.created_at) for one in waiting), default=0.0),
        again=[one.event_id for one in waiting if one.attempts >= AGAIN],
    )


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

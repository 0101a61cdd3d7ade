"""Ask Orbit which events it can still deliver. Before `receiver prune` removes anything, it must know this."""

from __future__ import annotations

import asyncio
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.json.values import parse_time
from orbit.sdk import DeliveryState
from receiver.repair import RepairRefused
from receiver.restore.deliveries import deliveries_in

if TYPE_CHECKING:
    from orbit.sdk import DeliveryRecord, OrbitClient

MARGIN: Final = timedelta(hours=1)
"""The clocks of the two databases may differ by so much."""


class Horizon(NamedTuple):
    """What Orbit can still deliver to any subscription of the queue.

    `pending` is the time of the oldest event that nobody has acknowledged yet and that Orbit delivers by itself.
    `given` are the events that a consumer has now, or that a person can have delivered again. `oldest` is the time of
    the oldest event that Orbit has at all. Times are None if there is no such event.
    """

    pending: datetime | None
    given: frozenset[str]
    oldest: datetime | None


async def read_horizon(client: OrbitClient) -> Horizon:
    """Ask for all subscriptions of the application on its queue. Safe to cancel.

    Raises OrbitError, and RepairRefused without any subscription: the events then came through those of another
    application, and only that can ask about them.
    """
    subscriptions = (await client.list_subscriptions()).subscriptions
    if not subscriptions:
        raise RepairRefused("Orbit has no subscription for these credentials; use those of `receiver consume`")
    given: set[str] = set()
    pending: list[DeliveryRecord] = []
    oldest: list[DeliveryRecord] = []
    for subscription_id in (one.subscription_id for one in subscriptions):
        first, first_pending, leased, expired = await asyncio.gather(
            client.list_deliveries(subscription_id, limit=1),
            client.list_deliveries(subscription_id, state=DeliveryState.PENDING, limit=1),
            deliveries_in(client, subscription_id, DeliveryState.LEASED),
            deliveries_in(client, subscription_id, DeliveryState.EXPIRED),
        )
        oldest += first.deliveries
        pending += first_pending.deliveries
        given.update(one.event_id for one in (*leased, *expired))
    return Horizon(pending=_earliest(pending), given=frozenset(given), oldest=_earliest(oldest))


def _earliest(deliveries: list[DeliveryRecord]) -> datetime | None:
    return min((parse_time(one.created_at, "created_at") - MARGIN for one in deliveries), default=None)

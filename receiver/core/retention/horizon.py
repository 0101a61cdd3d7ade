"""Ask Orbit which events it can still deliver.

This *horizon* limits two ways of pruning the inbox:

- `receiver prune` only cuts the return values out of old events. Their ids and digests stay, so the inbox still
  recognises a duplicate. It only spares the events whose deliveries are unfinished: PENDING, LEASED or EXPIRED.
- `receiver prune --tasks` deletes whole events, after which the inbox cannot recognise a duplicate. So it spares every
  event for which Orbit still has a delivery, in any state. Orbit does not resend an acknowledged event by itself, but
  `receiver replay` can fetch it, and a restore of Orbit from a backup can undo the acknowledgement.
"""

from __future__ import annotations

import asyncio
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.json.values import parse_time
from orbit.sdk import DeliveryState
from receiver.core.repair import RepairRefused
from receiver.core.restore.deliveries import events_in_orbit, list_deliveries_in_state

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.protocol.http.removal import RemovalStatus
    from orbit.sdk import DeliveryRecord, OrbitClient

CLOCK_MARGIN: Final = timedelta(hours=1)
"""The times of a Horizon are moved back by this much, because the clocks of the two databases may differ."""


class Horizon(NamedTuple):
    """What Orbit can still deliver to the client's subscriptions.

    `receiver prune` stops at `pending`, the time of the oldest PENDING delivery, and also skips the event ids in
    `leased_or_expired`. `receiver prune --tasks` stops at `oldest`, the time of the oldest delivery in any state.
    `paused` has the ids of paused subscriptions, each with the time of its oldest unfinished delivery.
    """

    pending: datetime | None
    leased_or_expired: frozenset[str]
    oldest: datetime | None
    paused: tuple[tuple[str, datetime], ...] = ()


async def read_horizon(client: OrbitClient) -> Horizon:
    """Read the horizon of all subscriptions that the client can see. Raises OrbitError. Safe to cancel.

    Credentials only see their application's subscriptions on their queue. If they see none, they are not those that the
    inbox was filled with. An empty horizon would then let pruning delete events that Orbit can still deliver, so this
    raises RepairRefused.
    """
    subscriptions = (await client.list_subscriptions()).subscriptions
    if not subscriptions:
        raise RepairRefused("Orbit has no subscription for these credentials; use those of `receiver consume`")
    leased_or_expired: set[str] = set()
    pending: list[DeliveryRecord] = []
    oldest: list[DeliveryRecord] = []
    paused: list[tuple[str, datetime]] = []
    for subscription in subscriptions:
        subscription_id = subscription.subscription_id
        # A closed subscription counts here too, because its deliveries show which tasks Orbit can still replay.
        oldest += (await client.list_deliveries(subscription_id, limit=1)).deliveries
        if subscription.closed:
            continue
        first_pending, leased, expired = await asyncio.gather(
            client.list_deliveries(subscription_id, state=DeliveryState.PENDING, limit=1),
            list_deliveries_in_state(client, subscription_id, DeliveryState.LEASED),
            list_deliveries_in_state(client, subscription_id, DeliveryState.EXPIRED),
        )
        pending += first_pending.deliveries
        leased_or_expired.update(delivery.event_id for delivery in (*leased, *expired))
        if not subscription.enabled and (since := _earliest([*first_pending.deliveries, *leased, *expired])):
            paused.append((subscription_id, since))
    return Horizon(_earliest(pending), frozenset(leased_or_expired), _earliest(oldest), tuple(paused))


async def find_in_orbit(client: OrbitClient, event_ids: Sequence[str]) -> set[str]:
    """Return those of the events that Orbit has for any of the client's subscriptions.

    Raises OrbitError. Safe to cancel.
    """
    in_orbit: set[str] = set()
    for subscription in (await client.list_subscriptions()).subscriptions:
        in_orbit |= await events_in_orbit(client, subscription.subscription_id, event_ids)
    return in_orbit


def settled_until(status: RemovalStatus) -> datetime:
    """Return the time up to which Orbit has deleted events and will deliver none, unless it is restored from a backup.

    Retention records this time, and a receiver with a handler then refuses any older event as a probable duplicate. So
    it is the earlier of two times. `removed_until` is when the newest task that Orbit has deleted ended. `open_since`
    is the time of the oldest delivery that is neither acknowledged nor discarded, such as a result that waits for a fix
    of the handler. That delivery must still be accepted, however many later tasks are deleted.

    CLOCK_MARGIN also ensures that the returned time is earlier than any event that Orbit has yet to commit.
    """
    return min(deliverable_since(status), parse_time(status.removed_until or status.now, "removed_until"))


def deliverable_since(status: RemovalStatus) -> datetime:
    """Return a time before each event that Orbit has yet to deliver or to commit."""
    return parse_time(status.open_since or status.now, "open_since") - CLOCK_MARGIN


def _earliest(deliveries: list[DeliveryRecord]) -> datetime | None:
    return min((parse_time(delivery.created_at, "created_at") - CLOCK_MARGIN for delivery in deliveries), default=None)

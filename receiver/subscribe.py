"""`receiver init --subscribe`: subscribe a receiver to the results of its queue, once for each name and queue."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.sdk import RESULT_EVENT_TYPES, CreateSubscription, EventType, OrbitClient

if TYPE_CHECKING:
    from orbit.sdk import Subscription
    from receiver.settings import Settings


async def subscribe(settings: Settings) -> Subscription:
    """Create the receiver's subscription, or return the one that an earlier call created.

    Safe to repeat, also after a cancellation. Raises OrbitError.
    """
    queue_id = settings.credentials.queue_id
    # The platform finds an earlier subscription by this key, and only if the content is still the same. So neither may
    # ever change, and the content does not depend on any defaults.
    key = f"receiver.{settings.consumer_name}.{queue_id}"
    wanted = CreateSubscription(
        queue_id=queue_id,
        event_types=[one for one in EventType if one.value in RESULT_EVENT_TYPES],
        window=1000,
        attempt_budget=10,
    )
    async with OrbitClient(settings.url, settings.credentials) as client:
        return await client.create_subscription(key, wanted)

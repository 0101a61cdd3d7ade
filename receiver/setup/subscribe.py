"""`receiver init --subscribe`: subscribe a receiver to the results of its queue, once for each name and queue."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from orbit.sdk import RESULT_EVENT_TYPES, CreateSubscription, EventType, HTTPError, Limits, OrbitClient

if TYPE_CHECKING:
    from orbit.sdk import Subscription
    from receiver.settings import Settings

_FIRST_WINDOW: Final = 64
"""What release a9db0ec asked for."""


async def subscribe(settings: Settings) -> Subscription:
    """Create the receiver's subscription, or return the one that an earlier call created.

    Safe to repeat, also after a cancellation. Raises OrbitError.
    """
    queue_id = settings.credentials.queue_id
    # The platform finds an earlier subscription by this key, so it must never change. It compares the request with the
    # first one, and not with the window of today, which stays as it is.
    key = f"receiver.{settings.consumer_name}.{queue_id}"
    types = [one for one in EventType if one.value in RESULT_EVENT_TYPES]
    wanted = CreateSubscription(queue_id=queue_id, event_types=types)
    async with OrbitClient(settings.url, settings.credentials) as client:
        if renamed := await _renamed(client, settings.consumer_name):
            return renamed
        try:
            return await client.create_subscription(key, wanted)
        except HTTPError as error:
            if error.code != "IDEMPOTENCY_CONFLICT":
                raise
        # An older node does not know that both windows have been defaults.
        return await client.create_subscription(key, replace(wanted, window=_FIRST_WINDOW))


async def _renamed(client: OrbitClient, name: str) -> Subscription | None:
    """Return the subscription that `receiver bind` has given this name. A new one would lack its waiting results."""
    try:
        found = (await client.list_subscriptions()).subscriptions
    except HTTPError as error:
        if error.code != "PERMISSION_DENIED":
            raise
        return None
    return next((one for one in found if one.earlier_names and one.binding and one.binding.name == name), None)


def window_advice(subscription: Subscription) -> str | None:
    """Return what to do if the window is too small for the three sets that a receiver can hold."""
    limits = Limits()
    if subscription.window >= 3 * limits.delivery_batch:
        return None
    return (
        f"the subscription's window of {subscription.window} slows down a backlog; to widen it, run:"
        f" orbit sub window {subscription.subscription_id} {limits.window_default}"
    )

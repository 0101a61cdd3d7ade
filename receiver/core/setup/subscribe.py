"""Create the subscription through which Orbit delivers a queue's results to a receiver, and find it again.

All processes with one name share one subscription, and a receiver with another name gets its own copy of the results.

Until its first start has made a binding, a receiver's name is only known from the idempotency key with which the
subscription was created. A receiver keeps its subscription for life: if that was closed, subscribing reopens it.
"""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Final

from msgspec import UNSET
from msgspec.structs import replace

from orbit.sdk import (
    RESULT_EVENT_TYPES,
    BindSubscription,
    CreateSubscription,
    EventType,
    HTTPError,
    InvalidConfiguration,
    Limits,
    OrbitClient,
    ReceiverIdentity,
    SubscriptionPage,
)
from receiver.core.setup.binding import read_database_identity
from receiver.core.setup.names import read_recorded_names

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.lane import Lane
    from orbit.sdk import Subscription
    from receiver.core.settings import ConsumeSettings, Settings
    from receiver.core.setup.names import ReceiverNames

_KEY_PREFIX: Final = "receiver."


async def subscribe(settings: Settings, lane: Lane | None = None) -> Subscription:
    """Create the receiver's subscription, or return the one that an earlier call created.

    With a `lane` to its database, a closed subscription of this receiver is reopened. Safe to repeat, also after a
    cancellation. Raises OrbitError and NotCommitted.
    """
    async with OrbitClient(settings.url, settings.credentials) as client:
        if lane is None:
            return await _subscribe(settings, client)
        database = await read_database_identity(lane, settings)
        receiver = ReceiverIdentity(
            name=settings.consumer_name, location=database.location, database_id=database.database_id or UNSET
        )
        recorded = await read_recorded_names(lane, settings.credentials.queue_id) if database.has_state else {}
        renamed = await _repeat_forgotten_rename(settings, client, receiver, recorded)
        return renamed or await _subscribe(settings, client, receiver)


async def _repeat_forgotten_rename(
    settings: Settings, client: OrbitClient, receiver: ReceiverIdentity, recorded: Mapping[str, ReceiverNames]
) -> Subscription | None:
    """Bind the subscription to the receiver's name again, if a restore of Orbit has undone that.

    The name would otherwise get a second subscription, and nobody would take or miss the results of the first.
    """
    renamed = {subscription_id: names for subscription_id, names in recorded.items() if names.current == receiver.name}
    if not renamed or receiver.database_id is UNSET:
        return None
    page = await _list_visible_subscriptions(client)
    if receiver.name in _receiver_names(page, settings.credentials.queue_id).values():
        return None
    for found in reversed(page.subscriptions):
        names, bound = renamed.get(found.subscription_id), found.binding
        # If Orbit knows this name as an earlier one, it is the database that has forgotten a rename.
        if names and bound and bound.name in names.others and receiver.name not in (found.earlier_names or ()):
            if found.closed:
                as_bound = ReceiverIdentity(name=bound.name, location=bound.location, database_id=bound.database_id)
                await _subscribe(settings, client, as_bound)  # reopens it
            binding = BindSubscription(
                name=receiver.name, database_id=receiver.database_id, location=receiver.location, handler=bound.handler
            )
            return await client.rebind_subscription(found.subscription_id, binding)
    return None


async def _subscribe(settings: Settings, client: OrbitClient, receiver: ReceiverIdentity | None = None) -> Subscription:
    queue_id = settings.credentials.queue_id
    # If a subscription was already created with this idempotency key, Orbit returns it instead of creating another. So
    # the key's form must never change. If an operator has changed the window since, that causes no conflict, and the
    # window stays as it is.
    key = f"{_KEY_PREFIX}{settings.consumer_name}.{queue_id}"
    types = [event_type for event_type in EventType if event_type.value in RESULT_EVENT_TYPES]
    request = CreateSubscription(queue_id=queue_id, event_types=types)
    for subscription in _open(await _list_visible_subscriptions(client)):
        # If the receiver was renamed to this name, its subscription was created with the old name's key. The new key
        # would create a second subscription, without the results that wait in the first.
        if subscription.earlier_names and subscription.binding and subscription.binding.name == settings.consumer_name:
            return subscription
    return await client.create_subscription(key, request if receiver is None else replace(request, receiver=receiver))


async def list_other_receivers(settings: Settings) -> list[str]:
    """Return the names of the queue's other receivers, as far as the credential may see them. Raises OrbitError."""
    async with OrbitClient(settings.url, settings.credentials) as client:
        names = _receiver_names(await _list_visible_subscriptions(client), settings.credentials.queue_id)
    return sorted(set(names.values()) - {settings.consumer_name})


async def find_first_closed(settings: Settings, current: Subscription) -> Subscription | None:
    """Return the oldest closed subscription of the receiver's name, if `current` is new. Raises OrbitError."""
    if current.binding:
        return None
    async with OrbitClient(settings.url, settings.credentials) as client:
        subscriptions = (await _list_visible_subscriptions(client)).subscriptions
    bound = (found for found in subscriptions if found.binding and found.binding.name == settings.consumer_name)
    return next((found for found in bound if found.closed), None)


async def _list_visible_subscriptions(client: OrbitClient) -> SubscriptionPage:
    """Subscribing does not need the permission events:read, so it must not fail for lack of it."""
    try:
        return await client.list_subscriptions()
    except HTTPError as error:
        if error.code != "PERMISSION_DENIED":
            raise
        return SubscriptionPage(subscriptions=[])


async def with_subscription(settings: ConsumeSettings, client: OrbitClient | None = None) -> ConsumeSettings:
    """Return the settings with their subscription. If ORBIT_SUBSCRIPTION_ID is not set, look it up in Orbit.

    Exactly one open subscription of the queue must belong to the receiver's name, or this raises InvalidConfiguration.
    But a name that only has closed ones gets the newest of them, so that a retired receiver can still be inspected.

    It also raises OrbitError. With a separate Orbit, it only needs the permission events:read, and changes nothing.
    Safe to cancel.
    """
    if settings.subscription_id:
        return settings
    if client is None:
        async with OrbitClient(settings.url, settings.credentials) as own_client:
            return await with_subscription(settings, own_client)
    page = await client.list_subscriptions()
    # An embedded Orbit gets its subscription from the first worker. Create it now, so that `status` and `doctor` also
    # work before that.
    if settings.embedded and not page.subscriptions:
        return dataclasses.replace(settings, subscription_id=(await _subscribe(settings, client)).subscription_id)
    name, names = settings.consumer_name, _receiver_names(page, settings.credentials.queue_id)
    matching = [subscription_id for subscription_id, receiver in names.items() if receiver == name]
    if len(matching) == 1:
        return dataclasses.replace(settings, subscription_id=matching[0])
    bound = [found for found in page.subscriptions if found.binding and found.binding.name == name]
    if not matching and (closed := [found.subscription_id for found in bound if found.closed]):
        return dataclasses.replace(settings, subscription_id=closed[-1])
    if matching:
        reason = f"the receiver {name} has several subscriptions; set it to one of {', '.join(matching)}"
    else:
        others = f"check RECEIVER_NAME (there are {', '.join(sorted(set(names.values())))}), or " if names else ""
        reason = f"the queue has no subscription of the receiver {name}; {others}run: receiver init --subscribe"
        if not page.subscriptions:
            reason += "; for an App, `receiver work` does that at its first start"
        if names:
            ids = ", ".join(f"{receiver} has {subscription_id}" for subscription_id, receiver in sorted(names.items()))
            reason += (
                ". That adds a receiver. To rename an existing one instead, set ORBIT_SUBSCRIPTION_ID to its id and"
                f" run `receiver bind` ({ids})"
            )
    raise InvalidConfiguration(f"ORBIT_SUBSCRIPTION_ID: is not set, and {reason}")


def _open(page: SubscriptionPage) -> list[Subscription]:
    return [subscription for subscription in page.subscriptions if not subscription.closed]


def _receiver_names(page: SubscriptionPage, queue_id: str) -> dict[str, str]:
    names = {}
    for subscription in _open(page):
        key = (page.keys or {}).get(subscription.subscription_id, "")
        if subscription.binding and subscription.queue_id == queue_id:
            names[subscription.subscription_id] = subscription.binding.name
        elif key.startswith(_KEY_PREFIX) and key.endswith(f".{queue_id}"):
            names[subscription.subscription_id] = key.removeprefix(_KEY_PREFIX).removesuffix(f".{queue_id}")
    return names


def window_advice(subscription: Subscription) -> str | None:
    """Return advice if the window is smaller than the three batches of deliveries that a receiver handles at once."""
    limits = Limits()
    if subscription.window >= 3 * limits.delivery_batch:
        return None
    return (
        f"the subscription's window of {subscription.window} slows down a backlog; to widen it, run:"
        f" orbit sub window {subscription.subscription_id} {limits.window_default}"
    )

"""Finds and checks the receiver's subscription, and waits while Orbit is not available."""

from __future__ import annotations

import random
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from orbit.protocol.backoff import reconnect_delay
from orbit.protocol.events.event import RESULT_EVENT_TYPES
from orbit.runtime.logs import get_logger
from orbit.runtime.retry import retry
from orbit.sdk import HTTPError, InvalidResponse, OrbitClient, SubscriptionClosed
from receiver.core.explanations import explain_error
from receiver.core.setup.node import is_outage
from receiver.core.setup.subscribe import with_subscription

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.sdk import Subscription
    from receiver.core.settings import ConsumeSettings

MAX_RETRY_AFTER_S: Final = 60.0

T = TypeVar("T")

_log: Final = get_logger("receiver.consume.run")  # users' filters know this name


class SubscriptionRefused(Exception):
    """The subscription is not suitable for this receiver. No deliveries were taken."""


async def resolve_subscription(settings: ConsumeSettings) -> ConsumeSettings:
    """Return the settings with the subscription's id, waiting while Orbit is not available. Safe to cancel."""
    return await retry_while_unavailable(partial(with_subscription, settings))


async def find_subscription(client: OrbitClient, settings: ConsumeSettings) -> Subscription:
    """Return the configured subscription. Raises OrbitError, and SubscriptionRefused if it is not suitable."""
    subscription = await client.get_subscription(settings.subscription_id)
    check_subscription(subscription, queue_id=settings.credentials.queue_id)
    return subscription


def check_subscription(subscription: Subscription, *, queue_id: str) -> None:
    """Raise SubscriptionRefused if the subscription is closed, is for another queue or has events that are not results.

    The receiver could never acknowledge such events, and its deliveries would lose their attempts. No I/O.
    """
    if subscription.closed:
        raise SubscriptionRefused(explain_error(SubscriptionClosed(subscription.subscription_id)))
    if subscription.queue_id != queue_id:
        raise SubscriptionRefused(
            f"subscription {subscription.subscription_id} is for queue {subscription.queue_id},"
            f" but the configured queue is {queue_id}"
        )
    others = sorted({str(name) for name in subscription.event_types} - RESULT_EVENT_TYPES)
    if others:
        raise SubscriptionRefused(
            f"subscription {subscription.subscription_id} has {', '.join(others)}; the receiver only takes results"
        )


async def retry_while_unavailable(call: Callable[[], Awaitable[T]], *, has_answered: bool = False) -> T:
    """Make a call that is safe to repeat. While Orbit or a proxy answers that Orbit is not available, try again.

    No answer at all may mean a wrong address, so that is only waited out if Orbit `has_answered` before.
    """

    def delay_after(error: Exception, tries: int) -> float | None:
        if not (is_outage(error) and (has_answered or isinstance(error, HTTPError | InvalidResponse))):
            return None
        retry_after_s = min(getattr(error, "retry_after_s", None) or 0.0, MAX_RETRY_AFTER_S)
        delay_s = retry_after_s + reconnect_delay(tries - 1, random.random())  # noqa: S311 - spreads retries
        reason = error.reason if isinstance(error, InvalidResponse) else str(error)
        _log.warning("Orbit is not available yet", reason=reason, delay_s=round(delay_s, 3))
        return delay_s

    return await retry(call, delay_after)

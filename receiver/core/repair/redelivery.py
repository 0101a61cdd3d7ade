"""Have Orbit send failed deliveries again. The functions raise OrbitError, and are safe to cancel."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from orbit.protocol.errors import ErrorCode
from orbit.sdk import DeliveryState, HTTPError, new_operation_key
from orbit.sdk.http.transport import CONNECTIONS

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from orbit.sdk import DeliveryRecord, OrbitClient


async def redeliver(
    client: OrbitClient, subscription_id: str, deliveries: Collection[DeliveryRecord], attempts: int
) -> tuple[int, int]:
    """Have Orbit send failed deliveries again.

    Return how many were waiting, and how many had expired. Orbit retries waiting deliveries by cause, so all others
    with the same cause become due too.
    """
    expired = [delivery.delivery_id for delivery in deliveries if delivery.state is DeliveryState.EXPIRED]
    causes = {
        delivery.cause for delivery in deliveries if delivery.cause and delivery.state is not DeliveryState.EXPIRED
    }
    # The waiting ones come first, because a receiver's credential is enough for them. Granting attempts can need more.
    waiting = sum([await make_due(client, subscription_id, cause) for cause in causes])
    return waiting, await grant_attempts(client, expired, attempts)


async def make_due(client: OrbitClient, subscription_id: str, cause: str | None) -> int:
    """End the backoff of the deliveries with this cause, or with any. They still count as failed."""
    return await client.retry_failed(subscription_id, cause=cause, keep_cause=True)


async def grant_attempts(client: OrbitClient, delivery_ids: Sequence[str], attempts: int) -> int:
    """Give deliveries more attempts. Return their number, without those that are acknowledged or discarded."""
    not_granted = await change_each(
        lambda delivery_id: client.grant(new_operation_key(), delivery_id, attempts), delivery_ids
    )
    return len(delivery_ids) - len(not_granted)


async def change_each(
    change: Callable[[str], Awaitable[object]], delivery_ids: Sequence[str], *, ignore: ErrorCode | None = None
) -> list[str]:
    """Call `change` for each delivery, and return the ids that Orbit refuses because of their state."""
    in_wrong_state = []

    async def change_one(delivery_id: str) -> None:
        try:
            await change(delivery_id)
        except HTTPError as error:
            if error.code == ErrorCode.STATE_CONFLICT:
                in_wrong_state.append(delivery_id)
            elif ignore is None or error.code != ignore:
                raise

    # The client has CONNECTIONS connections. Further calls would wait for one, and time out if Orbit is slow.
    for start in range(0, len(delivery_ids), CONNECTIONS):
        await asyncio.gather(*map(change_one, delivery_ids[start : start + CONNECTIONS]))
    return in_wrong_state

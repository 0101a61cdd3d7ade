"""Logs at the start which results are still leased, because after a kill, nothing else explains why they wait."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from orbit.runtime.logs import get_logger
from orbit.sdk import DeliveryState, OrbitError
from receiver.core.restore.deliveries import list_deliveries_in_state

if TYPE_CHECKING:
    from orbit.sdk import OrbitClient

TIMEOUT_S: Final = 3.0
"""The line only informs, so a slow Orbit or a long list may not delay the start for longer than this."""

_log: Final = get_logger("receiver.consume.leases")  # users' filters know this name


async def log_leased_results(client: OrbitClient, subscription_id: str) -> None:
    """Call this before taking any delivery, so that no lease is this process's own. Safe to cancel.

    Orbit does not say whether a lease's holder lives, so the line is worded for both cases.
    """
    with suppress(OrbitError, TimeoutError):
        async with asyncio.timeout(TIMEOUT_S):
            leased = await list_deliveries_in_state(client, subscription_id, DeliveryState.LEASED)
        # A failed delivery is LEASED during its backoff too, and only its cause tells it apart.
        ends = [
            delivery.lease_until for delivery in leased if delivery.cause is UNSET and delivery.lease_until is not UNSET
        ]
        if ends:
            _log.info(
                "results are leased",
                count=len(ends),
                until=max(ends),
                reason="another receiver has taken them; if it has stopped, they come again when their leases end",
            )

"""Treats a result that a replay has left in the quarantine as replayed, whoever stores it in the end."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

from orbit.runtime.logs import get_logger
from orbit.sdk import DeliveryState
from receiver import features
from receiver.core.handler.call import Handler
from receiver.core.restore.deliveries import find_deliveries_of_events

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable

    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from receiver.core.inbox.store import Store

_log: Final = get_logger("receiver.restore.replay")  # users' filters know this name


@asynccontextmanager
async def retrying(
    client: OrbitClient, subscription_id: str, store: Store, lanes: LanePool, event_ids: Iterable[str | None]
) -> AsyncIterator[None]:
    """Enclose the storing of events without their deliveries. The handler has had those that are acknowledged.

    Afterwards, their tasks are compared with Orbit. Raises OrbitError and DatabaseError. Safe to cancel: the tasks then
    stay held, and `receiver status` asks for a replay.
    """
    if not isinstance(handler := store.on_result, Handler):
        yield
        return
    deliveries = await find_deliveries_of_events(
        client, subscription_id, {*filter(None, event_ids)}, DeliveryState.ACKED
    )
    with handler.replaying({delivery.event_id for delivery in deliveries}):
        yield
    for feature in features.installed() if deliveries else ():
        held, _ = await feature.after_replay(client, lanes)
        if held:
            _log.error("replayed tasks wait for a person", count=held, command="receiver status")

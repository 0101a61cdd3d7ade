"""Put the events of a replay on Orbit's record, if the subscription has no open or acknowledged delivery of them.

Each gets a delivery before it is stored. So it stays owed if the replay dies or refuses it, even if a restore then
undoes that refusal. Orbit holds the delivery back for a while, so that a running receiver does not overtake the replay.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from orbit.protocol.http.replay import ReplaySource
from orbit.sdk import DeliveryState
from orbit.sdk.http.waiting import patiently
from receiver.core.restore.deliveries import record_events

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.protocol.http.replay import ReplayEntry
    from orbit.sdk import OrbitClient

ADOPTED_SOURCES: Final = frozenset({ReplaySource.EARLIER, ReplaySource.GAP})
RETRY_FOR_S: Final = 30.0
"""How long a replay retries a request to Orbit, or the storing of an event."""


class Adoption:
    """The record of one replay. The methods raise OrbitError, and are safe to cancel and to repeat."""

    def __init__(self, client: OrbitClient, subscription_id: str) -> None:
        self._client = client
        self._subscription_id = subscription_id
        self._refused: set[str] = set()
        self._first_added: set[str] = set()

    def not_yet_replayed(self, source: ReplaySource, entries: list[ReplayEntry]) -> tuple[list[ReplayEntry], bool]:
        """Leave out what an earlier source has listed. Return the rest, and whether later pages have nothing else.

        The subscription's own list ends with the deliveries that this replay has added.
        """
        if source is ReplaySource.SUBSCRIBED:
            for position, entry in enumerate(entries):
                if entry.event_id in self._first_added:
                    return entries[:position], True
        return [entry for entry in entries if entry.event_id not in self._refused], False

    def note_refused(self, entry: ReplayEntry) -> None:
        self._refused.add(entry.event_id)

    def has_refused(self, entry: ReplayEntry) -> bool:
        return entry.event_id in self._refused

    async def adopt(self, entries: Sequence[ReplayEntry]) -> dict[str, str]:
        """Have these events owed. Return the ids of their deliveries by event."""
        self._first_added = self._first_added or {entry.event_id for entry in entries if entry.delivery_id is UNSET}
        return await self._record([entry.event_id for entry in entries], DeliveryState.PENDING)

    async def acknowledge(self, event_ids: Sequence[str]) -> None:
        """Have these events acknowledged, except the refused ones."""
        await self._record([event_id for event_id in event_ids if event_id not in self._refused], DeliveryState.ACKED)

    async def _record(self, event_ids: Sequence[str], state: DeliveryState) -> dict[str, str]:
        recording = partial(record_events, self._client, self._subscription_id, event_ids, state)
        return await patiently(recording, RETRY_FOR_S)

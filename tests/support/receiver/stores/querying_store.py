"""A store that is wrong on purpose: it settles an unconfirmed COMMIT with a query instead of a repetition."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.mysql.errors import CommitUnconfirmed
from receiver.core.inbox.outcome import Applied
from receiver.core.inbox.unchecked import UncheckedStore

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.protocol.events.event import Event


class LookingStore(UncheckedStore):
    """After an unconfirmed COMMIT, this store SELECTs the row. If the row is missing, it assumes a rollback."""

    def __init__(self, lane: Lane, *, consumer_name: str, queue_id: str, looking: Lane) -> None:
        super().__init__(lane, consumer_name=consumer_name, queue_id=queue_id)
        self._looking = UncheckedStore(looking, **self.scope)

    async def was_committed(self, event: Event) -> bool:
        """Return the wrong answer: what a SELECT finds now."""
        return bool(await self._looking.recorded([event.event_id]))

    async def apply_and_look(self, event: Event) -> Applied | None:
        """Apply the event. None means that this store assumes a rollback."""
        try:
            return await self.apply(event)
        except CommitUnconfirmed:
            committed = await self.was_committed(event)
            return Applied(applied=True, duplicate=True) if committed else None

"""What is checked at the end of each transaction that stores events, because it can change while a receiver runs.

Another instance or a command commits its note in `receiver_state` before it goes on, and this reads the notes after the
events have arrived. A refusal pauses the receiver, whose probe then makes the same check until it passes.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage
from orbit.protocol.json.values import parse_time
from receiver.inbox import state
from receiver.inbox.access import sql
from receiver.inbox.outcome import InvalidEvent
from receiver.setup import names
from receiver.setup.binding import HANDLER
from receiver.setup.recreated import IN_USE, OVER, Tables

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.event import Event
    from orbit.sdk import Subscription
    from receiver.inbox.store import Store
    from receiver.settings import ConsumeSettings

_NOTES: Final = sql(
    "SELECT consumer_name, name, value FROM receiver_state"
    " WHERE consumer_name IN ($owners) AND queue_id = $queue_id AND name IN ($names)"
)
_PRUNED: Final = (
    "is no newer than the events that `receiver prune --tasks` has removed, so your handler has probably had it;"
    " discard it, or store it with `receiver quarantine retry`"
)


class Refusal(NotCommitted):
    """The database works, but this receiver must not store anything in it. `reason` says what to do."""


class Admission:
    """The checks of one process. Call `prepare` and `govern` before the first event."""

    def __init__(self, settings: ConsumeSettings) -> None:
        self._settings = settings
        self._has_state = False
        self.names = names.Names(settings.consumer_name)
        self.tables = Tables()
        self.recreated: list[str] = []
        """The tables because of which it refuses now."""

    async def prepare(self, lane: Lane | LanePool, subscription: Subscription) -> None:
        """Read what does not change without a restart. Raises NotCommitted. Safe to cancel."""
        self._has_state = await state.usable(lane) is None
        self.names = await names.names_of(lane, self._settings.scope, subscription)
        await lane.read(self.tables.look, budget_s=state.CALL_S)
        if self._has_state and self._settings.handler is not None:
            await self._renew_note(lane)

    async def _renew_note(self, lane: Lane | LanePool) -> None:
        """After a whole restore, the note has the times from before it, and could not show the next one."""
        scope = self._settings.scope
        if noted := await lane.read(lambda tx: state.read(tx, scope, IN_USE), budget_s=state.CALL_S):
            self.tables.use_noted(noted)
            if value := self.tables.to_note(noted):
                with suppress(NotCommitted, CommitUnconfirmed):  # the first event writes it too
                    await lane.run(lambda tx: state.write(tx, scope, IN_USE, value), budget_s=state.CALL_S)

    @property
    def spared(self) -> list[str]:
        """See `Tables.spared`. Without a handler, no rows of the user depend on it."""
        return [] if self._settings.handler is None else self.tables.spared

    def govern(self, store: Store) -> None:
        """Let a store make these checks."""
        store.admit, store.earlier_names = self._admit, self.names.others

    async def check(self, transaction: Transaction) -> None:
        """Look at all tables, and raise Refusal if no event would be admitted."""
        await self.tables.look(transaction)
        await self._notes(transaction)

    async def _admit(self, transaction: Transaction, events: Sequence[Event]) -> dict[str, Exception]:
        if self._settings.handler is None:
            await self._notes(transaction)
            return {}
        await self.tables.look(transaction, transaction.written)
        notes = await self._notes(transaction)
        if self._has_state and (in_use := self.tables.to_note(notes.get((self.names.current, IN_USE)))):
            await state.write(transaction, self._settings.scope, IN_USE, in_use)
        pruned = [parse_time(value, note) for (_, note), value in notes.items() if note == state.TASKS_PRUNED_UNTIL]
        # Only an Orbit that went back delivers such an event, and the inbox no longer recognises it.
        return {one.event_id: InvalidEvent(_PRUNED) for one in events if pruned and one.occurred_at <= max(pruned)}

    async def _notes(self, transaction: Transaction) -> dict[tuple[str, str], str]:
        """Raise Refusal, or return the notes by their owners and names."""
        settings, name, of_names = self._settings, self.names.current, names.PREFIX + self._settings.subscription_id
        asked = {
            "owners": [name, names.OWNER, *self.names.others],
            "queue_id": settings.scope["queue_id"],
            "names": [HANDLER, OVER, IN_USE, state.TASKS_PRUNED_UNTIL, of_names],
        }
        rows = await transaction.fetch(_NOTES, asked) if self._has_state else []
        notes = {(owner, note): value for owner, note, value in rows}
        self.recreated = [] if settings.handler is None else self.tables.recreated(notes.get((name, OVER)))
        if self.recreated:
            raise _refusal(
                f"these tables were created again, as by a restore: {', '.join(self.recreated)}. When it is over, run"
                " `receiver status` to learn how to go on"
            )
        if settings.handler is None and notes.get((name, HANDLER)) == "true":
            raise _refusal("another instance has a handler, so your rows would not be written: set RECEIVER_HANDLER")
        if text := notes.get((names.OWNER, of_names)):
            now = msgspec.json.decode(text, type=names.Names)
            if now.current != name or not set(now.others) <= set(self.names.others):
                raise _refusal("the subscription was bound to another name meanwhile: restart the receiver")
        return notes


def _refusal(reason: str) -> Refusal:
    return Refusal(None, Kind.CONFIGURATION, Stage.OPENING, reason)  # at this stage, no event loses an attempt

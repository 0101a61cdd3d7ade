"""What running receivers have seen of a restore, in `receiver_state`, so that `receiver status` can tell.

If a restore has replaced a table before a receiver noticed it, results were stored in between, and no replay repairs
that. It shows in that the receiver has seen only some of its tables created again. Such a note stays until the dump is
loaded once more, or a person dismisses it.

A restore that empties and fills the tables leaves no such trace. An automatic replay can then run in the middle of it,
and the restore overwrites the handler's rows. So a note also stays if a replay has run that no failover explains.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from orbit.protocol.json.values import new_id
from receiver.inbox import state
from receiver.inbox.access import Rows, if_migrated
from receiver.setup.recreated import IN_USE, spared_since_note

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

_PREFIX: Final = "restore:"
_MOST: Final = 100


class Seen(NamedTuple):
    """A receiver is `paused` because of these tables, and has not seen those that were `spared` created again.

    It has `replayed` by itself what somebody had removed from a running server.
    """

    paused: list[str]
    spared: list[str]
    replayed: bool = False

    @property
    def whole(self) -> bool:
        """Whether nothing can have been stored in the middle of the restore."""
        return not (self.spared or self.replayed)


class Witness:
    """Keeps the note of one process."""

    def __init__(self, lanes: LanePool, scope: Mapping[str, str]) -> None:
        self._scope = scope
        self._name = _PREFIX + new_id()
        self._lanes = lanes
        self._last = Seen([], [])
        self.replayed = False

    async def note(self, paused: list[str], spared: list[str]) -> None:
        """Raises NotCommitted and CommitUnconfirmed. Safe to cancel and to repeat."""
        seen = Seen(paused, spared, self.replayed)
        if seen.paused or seen.replayed or seen != self._last:  # a restore that goes on can remove the note
            value = msgspec.json.encode(seen).decode() if any(seen) else ""
            await if_migrated(self._lanes.run(partial(self._write, value=value), budget_s=state.CALL_S))
            self._last = seen

    async def _write(self, transaction: Transaction, value: str) -> None:
        if await state.read(transaction, self._scope, self._name) != value:
            await state.write(transaction, self._scope, self._name, value)


async def notes(lane: Lane | LanePool, scope: Mapping[str, str]) -> dict[str, Seen]:
    """Return the notes by their names. Raises NotCommitted. Safe to cancel."""
    reading = Rows(lane, scope, state.CALL_S).fetch(state.NAMED_LIKE, pattern=f"{_PREFIX}%", most=_MOST)
    found = {name: msgspec.json.decode(value, type=Seen) for name, value, _ in await if_migrated(reading) or ()}
    if spared := await if_migrated(lane.read(partial(spared_since_note, scope=scope), budget_s=state.CALL_S)):
        found[IN_USE] = Seen([], spared)
    return found


async def forget(lane: Lane, scope: Mapping[str, str], *, also_partial: bool = False) -> int:
    """Remove the notes of whole restores. Return how many. Raises DatabaseError. Safe to cancel and to repeat."""
    names = [name for name, seen in (await notes(lane, scope)).items() if also_partial or seen.whole]
    for name in names:
        await lane.run(partial(state.write, scope=scope, name=name, value=""), budget_s=state.CALL_S)
    return len(names)

"""A transaction's *turn*: when its calls may send statements. No SQL is sent here.

What a call does first decides. If that is `transaction.lock(name)`, the call is *named*, and only waits for earlier
calls with that name or with none. Any other call waits for all earlier ones.

It waits in memory, at its `Place` in the process's line. Then it locks the turn's row until COMMIT, which keeps other
processes and commands out: shared if it is named, and otherwise exclusively.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from orbit.mysql.errors import Kind, StatementFailed
from receiver.core.inbox.calls.rescheduled import NO_TURN

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from receiver.core.inbox.calls.clock import CallClock


class Place(Protocol):
    """An open transaction's place among the others. Its waits return false if it is to be rolled back."""

    begins_early: bool
    """Whether its calls may begin before the transaction ahead of it has committed."""

    async def wait_to_begin(self) -> bool: ...

    def claim(self, names: frozenset[int] | None) -> bool:
        """Say which names the call has, or that it has none. Return whether it may send at once."""

    async def wait_to_send(self) -> bool: ...

    def announce(self) -> None:
        """Let the calls with other names begin."""

    def note_return(self) -> None:
        """The calls have returned, and only their queued statements and the COMMIT are left."""


class Turn:
    """`place` is None outside of a queue. Any thread can call `note_statement`.

    - `is_named` is None until a call has done anything. `has_begun` is true once one has done more than name locks.
    - `is_held` says that MySQL has granted the row.
    - `is_batch` says that calls share the transaction which could each have their own.
    """

    def __init__(self, transaction: Transaction, clock: CallClock, receiver_name: str, place: Place | None) -> None:
        self._transaction = transaction
        self.clock = clock
        self.receiver_name = receiver_name
        self._place = place
        self._names: frozenset[int] = frozenset()
        self._has_all_names = self._must_wait = False
        self.is_named: bool | None = None
        self.has_begun = self.is_held = self.is_batch = False

    @property
    def is_due(self) -> bool:
        """Whether the row must be locked ahead of the next statement."""
        return self.is_named is not None and not self.is_held

    def run_alone(self) -> None:
        """Take the turn exclusively, unless a call has named a lock already."""
        if self.is_named is None:
            self.is_named, self._must_wait = False, True

    def note_statement(self) -> None:
        self.run_alone()
        self.has_begun = True

    def note_lock(self, names: frozenset[int], *, is_last: bool) -> None:
        """Unless it `is_last`, later calls do not begin before the first statement."""
        if self.is_named is None:
            self.is_named = True
        self._has_all_names = is_last
        if self.is_named and not names <= self._names:
            self._names |= names
            self._must_wait = True

    async def wait_to_begin(self) -> None:
        """Wait until the first call may begin. Raises StatementFailed if that takes long. Safe to cancel."""
        if self._place is not None:
            self.clock.stop()
            self._end_wait(is_free=await self._place.wait_to_begin())

    async def wait_to_send(self) -> None:
        """Wait for the earlier calls that this one must follow. Raises like `wait_to_begin`. Safe to cancel."""
        if self._place is None:
            return
        if self._must_wait:
            self._must_wait = False
            if not self._place.claim(self._names if self.is_named else None):
                self._announce_names()
                self.clock.stop()
                self._end_wait(is_free=await self._place.wait_to_send())
        if self.is_held:
            self._announce_names()

    def note_granted(self) -> None:
        """Call this when MySQL has granted the row. So only one session of a process waits for that."""
        self.is_held = True
        self._announce_names()

    def _announce_names(self) -> None:
        if self._place is not None and self.is_named and (self.has_begun or self._has_all_names):
            self._place.announce()

    def _end_wait(self, *, is_free: bool) -> None:
        self.clock.start()
        if not is_free:
            raise self._transaction.doom(StatementFailed(None, Kind.RETRY, NO_TURN))

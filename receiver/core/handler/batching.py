"""Follows what one call of the handler does, for its transaction's `Turn` and for its type's `CallProfile`. No I/O.

Only calls that just send writes share a transaction, because a failure repeats all calls in it, and other code can
leave traces that no rollback undoes. A call *leaves its batch* when MySQL answers it with rows, or when it uses a lock,
an ORM, a callback, a new row's id or another connection. The batch is then rolled back, and the call is repeated in a
transaction of its own. A type begins with those, so this only happens if its calls differ, and then once in a process.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NoReturn

from orbit.mysql.errors import Kind, StatementFailed
from receiver.core.inbox.calls.rescheduled import RUN_ALONE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction
    from receiver.core.inbox.calls.profile import CallProfile
    from receiver.core.inbox.calls.turn import Turn

_MAX_TABLES: Final = 1000


class CallRecorder:
    """Its methods raise StatementFailed to have the call repeated. `profiles` has one for each of its events."""

    def __init__(
        self, transaction: Transaction, turn: Turn, profiles: Sequence[CallProfile], *, is_batch_function: bool
    ) -> None:
        self._is_batch_function = is_batch_function
        self._transaction = transaction
        self._turn = turn
        self._profiles = list({id(profile): profile for profile in profiles}.values())
        self._names: frozenset[int] = frozenset()
        """Those of the locks with which the call has begun."""
        self._tables: set[str] = set()
        self._has_left_batch = self._has_begun = False

    def begin(self) -> bool:
        """Return whether the call must have its turn before its function is called."""
        if any(profile.needs_own_transaction for profile in self._profiles):
            self.leave_batch()  # another transaction may have learnt that since this batch was formed
        if not any(profile.needs_turn_first for profile in self._profiles):
            return False
        self._turn.run_alone()
        return True

    def note_statement(self, table: str | None = None) -> None:
        """Note a statement that is about to be sent or queued, and the table that it writes."""
        self._turn.note_statement()
        if table is not None:
            self._tables.add(table)
        if not self._has_begun:
            self._has_begun = True
            for profile in self._profiles:
                profile.is_unnamed = not self._names

    @property
    def _is_naming(self) -> bool:
        """Later calls begin at a call's first lock. But a batch function can lock once for each of its events."""
        return not self._has_begun and (self._is_batch_function or not self._names)

    def may_lock(self, names: frozenset[int]) -> bool:
        """Return false for a further name of a named call, which a later call may have got meanwhile."""
        return self._is_naming or not self._names or names <= self._names

    def note_lock(self, names: frozenset[int]) -> None:
        self.leave_batch()
        if self._is_naming:
            self._names |= names
            for profile in self._profiles:
                profile.is_unnamed = False
        self._turn.note_lock(names, is_last=not self._is_batch_function)

    def note_other_connection(self, *, can_wait: bool) -> bool:
        """Note a use of another connection or a cache. Return whether it must wait for the turn."""
        self.note_statement()
        if not (can_wait or self._turn.is_held):
            for profile in self._profiles:
                profile.needs_own_transaction = profile.needs_turn_first = True
            self._repeat()
        self.leave_batch()
        return not self._turn.is_held

    def leave_batch(self) -> None:
        """Note that the call does more than send writes. Any thread can call this."""
        if not self._has_left_batch:
            self._has_left_batch = True
            for profile in self._profiles:
                profile.needs_own_transaction = True
        if self._turn.is_batch:
            self._repeat()

    @property
    def needs_probe(self) -> bool:
        """Whether the call could share its transaction, but has written a table that may not be transactional."""
        return not (self._has_left_batch or all(self._tables <= profile.probed_tables for profile in self._profiles))

    def note_probe(self, *, is_transactional: bool) -> None:
        """A batch is not rolled back for any other write, because that would double it."""
        for profile in self._profiles:
            if len(profile.probed_tables) > _MAX_TABLES:
                profile.probed_tables.clear()
            profile.probed_tables |= self._tables
            profile.needs_own_transaction |= not is_transactional

    def note_success(self) -> None:
        for profile in self._profiles:
            profile.has_succeeded = True

    def _repeat(self) -> NoReturn:
        raise self._transaction.doom(StatementFailed(None, Kind.RETRY, RUN_ALONE))

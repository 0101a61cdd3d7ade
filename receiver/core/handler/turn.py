"""Decides whether a call of the handler runs alone, and whether it may share its transaction. No I/O.

The handler's rows must be those of some serial run of its calls. But READ COMMITTED lets two calls read the same row
and both write it back, or both find that a row is missing. So ahead of its first statement, a transaction locks the
receiver's *turn*, which is one row for all its processes, and keeps it until COMMIT:

- A call that reads needs the turn exclusively, and so runs alone.
- A call that only writes shares it, and so does one that begins with `transaction.lock(name)`.

A write counts as a read where it can miss a row that another call inserts, because READ COMMITTED locks no gaps:

- It has matched no row, and the call writes again: "update the customer, or else insert her".
- The call both inserts into a table, and updates or deletes there: "replace the order's lines".

When a call begins with a write, the `Habit` of its type says whether a read may follow. If one does although the turn
is shared, the transaction is *regrouped*: it is rolled back before that read is sent, and repeated under the new habit.
Upgrading the lock instead would deadlock with other such calls, and come too late for a write that has missed a row.
A type begins with the strictest habit, so this only happens if its calls differ, and then once in a process.

Only calls that just send writes share a transaction, because a failure repeats all calls in it, and other code can
leave traces that no rollback undoes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NoReturn, Protocol

from orbit.mysql.errors import Kind, StatementFailed
from receiver.core.handler.effects import Action, Effect
from receiver.core.handler.habits import case_of
from receiver.core.inbox.blameless import REGROUPED
from receiver.core.inbox.habit import Habit
from receiver.core.records.locks import TurnMode

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.event import Event
    from receiver.core.handler.habits import Habits

_READS: Final = "the call reads"
_READS_ELSEWHERE: Final = "the call uses another connection or a cache"
_WRITES_AFTER_NO_MATCH: Final = "the call goes on after a write that has matched no row,"
_SEARCHES_OWN_TABLE: Final = "the call inserts into a table in which it also updates or deletes,"
_WRITES: Final = frozenset({Action.INSERT, Action.CHANGE, Action.OWN_WRITE})
_MAY_PRECEDE_NAME: Final = frozenset({Action.LOCK, Action.OWN_WRITE})


class _Pipeline(Protocol):
    transaction: Transaction
    is_batch: bool
    turn_mode: TurnMode | None
    has_turn: bool


class Turn:
    """Follows one call, and sets the pipeline's `turn_mode`. Its methods raise StatementFailed to regroup.

    `has_begun` is true once the call has done anything but name locks.
    """

    def __init__(self, pipeline: _Pipeline, habits: Habits, events: Sequence[Event]) -> None:
        self._pipeline = pipeline
        self._habits = habits
        self._cases = set(map(case_of, events))
        self._is_named = self._has_read = self._has_matched_nothing = self._has_left_batch = self.has_begun = False
        self._written: dict[str, Action] = {}
        self._unexplained = ""

    def begin(self) -> bool:
        """Return whether the call must have its turn before its function is called."""
        habit = max(map(self._habits.of, self._cases))
        if habit > Habit.SHARES:
            self.leave_batch()  # another transaction may have learnt that since this batch was formed
        if habit < Habit.ALONE_FROM_START:
            return False
        self._ask_for_turn()
        return True

    def before(self, effect: Effect) -> None:
        """Note a statement that is about to be sent or queued."""
        action = effect.action
        if action is Action.NONE:
            return
        if action is Action.LOCK:
            self._is_named |= not self.has_begun
            self.leave_batch()
        elif action is Action.READ:
            self._note_read(_READS)
        elif effect.table and self._written.setdefault(effect.table, action) is not action:
            self._note_read(_SEARCHES_OWN_TABLE)
        self.has_begun |= action not in _MAY_PRECEDE_NAME
        self._ask_for_turn()

    def before_read_elsewhere(self, *, can_wait: bool) -> bool:
        """Note a read that is not sent in our transaction. Return whether it must wait for the turn."""
        self._note_read(_READS_ELSEWHERE)
        self.has_begun = True
        if self._pipeline.has_turn:
            return False
        if not can_wait:
            self._habits.note_need(self._cases, Habit.ALONE_FROM_START)
            self._regroup()
        self._ask_for_turn()
        return True

    def after(self, effect: Effect, count: int) -> None:
        """Note the answer to a statement. For a queued one, it can come after the call has returned."""
        if effect.action in _WRITES:
            if self._has_matched_nothing:
                self._note_read(_WRITES_AFTER_NO_MATCH)
            self._has_matched_nothing |= not count and effect.action is not Action.OWN_WRITE

    def leave_batch(self) -> None:
        """Note that the call does more than send writes. Any thread can call this."""
        if not self._has_left_batch:
            self._has_left_batch = True
            self._habits.note_need(self._cases, Habit.OWN_TRANSACTION)
        if self._pipeline.is_batch:
            self._regroup()

    @property
    def needs_probe(self) -> bool:
        """Whether the call could share its transaction, but has written a table that may not be transactional."""
        return not (self._has_left_batch or self._habits.has_probed(self._cases, self._written))

    def note_probe(self, *, has_lasting_write: bool) -> None:
        """A batch is not regrouped for such a write, because that would double it."""
        self._habits.note_probe(self._cases, self._written)
        if has_lasting_write:
            self._habits.note_need(self._cases, Habit.OWN_TRANSACTION)

    def note_success(self) -> None:
        self._habits.note_success(self._cases)

    def explain(self, find_line: Callable[[], str]) -> None:
        """If the last statement has made the call run alone, log its line. Call this where that line can be found."""
        if reason := self._unexplained:
            self._unexplained = ""
            self._habits.explain(self._cases, reason, find_line)

    def _note_read(self, reason: str) -> None:
        if not self._is_named:
            if not self._has_read:
                self._has_read, self._unexplained = True, reason
                self._habits.note_need(self._cases, Habit.ALONE)
            if self._pipeline.turn_mode is TurnMode.SHARED:
                self._regroup()
        self.leave_batch()

    def _ask_for_turn(self) -> None:
        if self._pipeline.turn_mode is not None:
            return
        habits = map(self._habits.of, self._cases)
        only_writes = all(habit in {Habit.SHARES, Habit.OWN_TRANSACTION} for habit in habits)
        self._pipeline.turn_mode = TurnMode.SHARED if self._is_named or only_writes else TurnMode.EXCLUSIVE

    def _regroup(self) -> NoReturn:
        raise self._pipeline.transaction.doom(StatementFailed(None, Kind.RETRY, REGROUPED))

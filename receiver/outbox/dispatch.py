"""What a relay does with the rows that its poll has found. No I/O.

Any way is safe, because Orbit recognises a key that is sent twice. The choice only saves work and time.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from receiver.outbox.poll_timer import STANDBY_PAUSE_S
from receiver.records.outbox.states import NO_QUEUE

if TYPE_CHECKING:
    from collections.abc import Sequence, Set

    from receiver.records.outbox.claims import PollResult


class Role(Enum):
    """Who has the lead, from the view of one relay."""

    LEADER = auto()
    STANDBY = auto()
    NO_LEADER = auto()


class Action(Enum):
    """The rows are left to the leader, sent as they were read, or claimed.

    A leader can first pass the lead on. Then it claims the rows, or leaves them to the next leader.
    """

    SKIP = auto()
    SEND_UNCLAIMED = auto()
    CLAIM = auto()
    RESIGN_AND_CLAIM = auto()
    RESIGN_AND_SKIP = auto()


class RelayStatus(NamedTuple):
    """What a relay knows of itself."""

    can_start_task: bool
    """A task that it sends now can be expected to start at once."""
    max_unclaimed: int
    """So many rows may go without a claim now."""
    has_own_work: bool
    """Its last batch was full, or its process has just written a row, which its own worker could start sooner."""
    can_hand_over: bool = False
    """The rows are all for workers with other queue names, and the next leader would get them at once."""


def determine_role(lock_holder: int | None, session_id: int | None) -> Role:
    """Return the role of a relay whose `session_id` should have the lock. The poll has found it with `lock_holder`."""
    if lock_holder is None:
        return Role.NO_LEADER
    return Role.LEADER if lock_holder == session_id else Role.STANDBY


def queues_with_one_sender(receiver_queues: Sequence[str], own_queue_id: str) -> set[str]:
    """Return the values of `queue_id` whose rows only receivers of one name send. `receiver_queues` has each name's queue.

    Only those rows can do without a claim: Orbit knows a key for each application, and another name may have another
    one. A row without a queue could also go to another queue.
    """
    if receiver_queues.count(own_queue_id) != 1:
        return set()
    return {own_queue_id, NO_QUEUE} if len(receiver_queues) == 1 else {own_queue_id}


class DispatchPolicy:
    """Chooses for one relay. It remembers which rows it has left to the leader."""

    def __init__(self) -> None:
        self._skipped_keys: Set[str] = frozenset()
        self._next_overdue_check_at = self._may_resign_at = 0.0
        self._handed_over_keys: Set[str] = frozenset()

    def choose(self, polled: PollResult, role: Role, status: RelayStatus, now: float) -> Action:
        """Return the way for the due rows. UNCLAIMED only holds for rows that are `queues_with_one_sender`."""
        is_handed_over = not self._handed_over_keys.isdisjoint(polled.keys)
        if role is Role.STANDBY:
            is_overdue = self._has_overdue_row(polled.keys, now)
            is_own_work = status.has_own_work and not is_handed_over
            return Action.CLAIM if polled.keys and (is_overdue or is_own_work) else Action.SKIP
        if not polled.keys:
            return Action.SKIP
        if role is Role.NO_LEADER:
            return Action.CLAIM
        if status.can_hand_over and not is_handed_over:  # if they come back, no worker in the line takes them
            self._handed_over_keys = polled.keys
            return Action.RESIGN_AND_SKIP
        if not status.can_start_task:
            return self._choose_while_busy(now)
        return (
            Action.SEND_UNCLAIMED if polled.is_complete and len(polled.keys) <= status.max_unclaimed else Action.CLAIM
        )

    def _choose_while_busy(self, now: float) -> Action:
        if now < self._may_resign_at:  # the lead has just come back, so nobody better was waiting for it
            return Action.CLAIM
        self._may_resign_at = now + STANDBY_PAUSE_S
        return Action.RESIGN_AND_CLAIM

    def _has_overdue_row(self, keys: Set[str], now: float) -> bool:
        """A leader that works marks each row within STANDBY_S."""
        if now < self._next_overdue_check_at:
            return False
        earlier_keys, self._skipped_keys, self._next_overdue_check_at = self._skipped_keys, keys, now + STANDBY_PAUSE_S
        return not earlier_keys.isdisjoint(keys)

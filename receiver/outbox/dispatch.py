"""Decide what a relay does with the outbox rows that its poll has found. No I/O.

A task starts soonest if the process that submits it can also run it, so a leader resigns if another worker is better
placed.

Two relays may send the same row, and Orbit then recognises its key as a duplicate. So the choice of action only saves
work and time. The exceptions, in which a claim is necessary, are in `queues_with_one_sender`.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from receiver.core.records.outbox.states import NO_QUEUE
from receiver.outbox.poll_timer import STANDBY_PAUSE_S

if TYPE_CHECKING:
    from collections.abc import Sequence, Set

    from receiver.outbox.records.claims import PollResult


class Role(Enum):
    """STANDBY means that another relay is the leader."""

    LEADER = auto()
    STANDBY = auto()
    NO_LEADER = auto()


class Action(Enum):
    SKIP = auto()
    SEND_UNCLAIMED = auto()
    CLAIM = auto()
    RESIGN_AND_CLAIM = auto()
    """Give the leadership to a relay whose worker is less busy, but still claim and send these rows."""
    RESIGN_AND_SKIP = auto()


class RelayStatus(NamedTuple):
    can_start_task: bool
    """Whether a task that it sends now can be expected to start at once."""
    max_unclaimed: int
    has_own_work: bool
    """Whether it has a reason to send even as a standby: its last batch was full, so there is a backlog, or its own
    process has just written a row that its worker could start sooner."""
    can_hand_over: bool = False
    """Whether its own worker can run none of the rows, because they are for other named queues (as in Celery's `-Q`),
    and the next leader would get them at once."""


def determine_role(lock_holder: int | None, session_id: int | None) -> Role:
    if lock_holder is None:
        return Role.NO_LEADER
    return Role.LEADER if lock_holder == session_id else Role.STANDBY


def queues_with_one_sender(receiver_queues: Sequence[str], own_queue_id: str) -> set[str]:
    """Return the values of the column `queue_id` whose rows may be sent without a claim.

    `receiver_queues` has one queue id for each receiver name that uses the database. A row needs a claim in two cases:

    - Its queue has receivers of several names. They may belong to different applications in Orbit, and Orbit only
      recognises a key within one application.
    - It names no queue (NO_QUEUE), and there are several receivers, which could send it to different queues.
    """
    if receiver_queues.count(own_queue_id) != 1:
        return set()
    return {own_queue_id, NO_QUEUE} if len(receiver_queues) == 1 else {own_queue_id}


class DispatchPolicy:
    """Chooses the actions of one relay."""

    def __init__(self) -> None:
        self._skipped_keys: Set[str] = frozenset()
        self._next_overdue_check_at = self._may_resign_at = 0.0
        self._handed_over_keys: Set[str] = frozenset()

    def choose(self, polled: PollResult, role: Role, status: RelayStatus, now: float) -> Action:
        """Return the action for the polled rows.

        After SEND_UNCLAIMED, the caller must still claim the rows unless `queues_with_one_sender` allows them.
        """
        is_handed_over = not self._handed_over_keys.isdisjoint(polled.keys)
        if role is Role.STANDBY:
            # Rows that a standby has just left to the next leader are not its own work, or it would take them back at
            # once.
            is_overdue = self._has_overdue_row(polled.keys, now)
            is_own_work = status.has_own_work and not is_handed_over
            return Action.CLAIM if polled.keys and (is_overdue or is_own_work) else Action.SKIP
        if not polled.keys:
            return Action.SKIP
        if role is Role.NO_LEADER:
            return Action.CLAIM
        # The leader hands the same rows over only once: if it leads again and they are still there, no other relay has
        # taken them, so it sends them itself.
        if status.can_hand_over and not is_handed_over:
            self._handed_over_keys = polled.keys
            return Action.RESIGN_AND_SKIP
        if not status.can_start_task:
            return self._choose_while_busy(now)
        return (
            Action.SEND_UNCLAIMED if polled.is_complete and len(polled.keys) <= status.max_unclaimed else Action.CLAIM
        )

    def _choose_while_busy(self, now: float) -> Action:
        """Choose for a leader that cannot start a task now. It resigns, so that a relay with a free worker can lead.

        It does so at most once in STANDBY_PAUSE_S. If it leads again that soon, no better relay was waiting.
        """
        if now < self._may_resign_at:
            return Action.CLAIM
        self._may_resign_at = now + STANDBY_PAUSE_S
        return Action.RESIGN_AND_CLAIM

    def _has_overdue_row(self, keys: Set[str], now: float) -> bool:
        """Whether a row was already due STANDBY_PAUSE_S ago. A working leader would have marked it as sent by now."""
        if now < self._next_overdue_check_at:
            return False
        earlier_keys, self._skipped_keys, self._next_overdue_check_at = self._skipped_keys, keys, now + STANDBY_PAUSE_S
        return not earlier_keys.isdisjoint(keys)

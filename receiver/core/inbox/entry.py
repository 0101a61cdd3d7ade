"""An event in the inbox's queue, and the caller that waits for the decision about it. No I/O."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol

from receiver.core.inbox.calls.turn import Place
from receiver.core.inbox.decision import RetryState
from receiver.core.inbox.store import STORE_TIMEOUT_S

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.core.inbox.calls.run import Function
    from receiver.core.inbox.decision import FinalDecision


class OpenTransaction(Place, Protocol):
    """What the line and the queue know of a place. `moved_at` is when it last made a step, by the loop's clock."""

    entries: list[Entry]
    has_returned: bool
    is_revoked: bool
    moved_at: float


@dataclass(slots=True, eq=False)
class Caller:
    """One call of `InboxQueue.put`, which waits for the decisions about its entries."""

    decided: asyncio.Queue[tuple[FinalDecision, list[Entry]]] = field(default_factory=asyncio.Queue)
    """This queue needs no limit, because it never holds more than the caller's own entries."""
    has_left: bool = False


@dataclass(slots=True, eq=False, kw_only=True)
class Entry(RetryState):
    """An event in the queue. The queue ignores `position`: the caller uses it to find the event's delivery."""

    event: Event
    position: int = 0
    is_requested: bool = False
    """Whether an operator has asked for this try, so that the event is stored even if it was discarded before."""
    timeout_s: float | None = None
    """With this, an event without a lease gets its deadline only when it is the first of a batch."""
    is_discarded: bool | None = None
    is_stored: bool | None = None
    """Both are None until the queue has asked. `is_stored` only sizes batches: the transaction looks for itself."""
    function: Function | None = None
    was_tried: bool = False
    """Whether an earlier lease may have ended in a failure or a wait for a lock."""
    hands_over: bool = False
    """Whether the process leaves its type of task to the others. The line stops at such an entry."""
    place: OpenTransaction | None = None
    """Its open transaction in the line. It `was_opened` if it has ever had one."""
    was_opened: bool = False
    names: frozenset[int] | None = None
    """The rows of the locks that its call has announced, also in an earlier try."""
    needs_turn_first: bool = False
    """Whether its call was cut off without a name, and so is only repeated once it has its turn."""
    is_blocked: bool = False
    """Whether the last try of its call has waited in vain for a lock, and later entries wait for it."""
    sent: bool = False
    """Whether its transaction is running, or has committed."""
    not_before: float = 0.0
    start_by: float = 0.0
    """The earliest and the latest time for its next try. After `start_by`, it leaves the queue with a QueueTimeout."""
    caller: Caller = field(init=False)

    @property
    def unconfirmed(self) -> bool:
        """Whether the event may be committed. A caller needs this if it is cancelled before it gets the decision."""
        return self.sent or self.in_doubt

    def is_ready(self, now: float) -> bool:
        return self.place is None and self.not_before <= now and not self.hands_over

    def renew(self, deadline: float) -> None:
        self.start_by += deadline - self.deadline
        self.deadline = deadline

    def start_timeout(self, now: float) -> None:
        if self.timeout_s is not None:
            self.deadline, self.timeout_s = now + self.timeout_s, None
            self.schedule(now)

    def schedule(self, now: float, delay_s: float = 0.0) -> None:
        """Set when the next try may begin, and by when it must, so that a transaction still fits into the lease."""
        left_s = self.deadline - now - delay_s
        self.not_before = now + delay_s
        # Keep a whole transaction and a second in reserve. If the lease is too short for that, the event may still wait
        # for a tenth of the remaining time.
        self.start_by = self.not_before + max(left_s - STORE_TIMEOUT_S - 1, left_s / 10)

"""Chooses how many deliveries a receiver holds: only what it can begin soon. No I/O.

What one receiver holds, no other can get, and if it is killed, each of these deliveries loses an attempt. But it must
hold enough to stay busy while Orbit sends more. So its capacity is the sum of

- two full batches for each transaction: one that runs, and one that is ready;
- what it gets done in HORIZON_S, at the speed of its latest transactions.

The clock only runs during transactions, so a receiver remembers its speed while it is idle.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final, NamedTuple

HORIZON_S: Final = 1.0
"""What "soon" means. That is several round trips to a distant Orbit, and a small part of a lease."""
MAX_CAPACITY: Final = 768
"""Three of the largest batches: one that arrives, one in a transaction, and one being acknowledged."""

_ROUNDS: Final = 2
_SHORTEST_SAMPLE_S: Final = HORIZON_S / 64
"""Less work counts as if it had taken so long. A new receiver's first deliveries can then earn it full batches."""


class _Work(NamedTuple):
    events: int
    batches: float
    """How many full batches these events would fill."""
    seconds: float
    """The time during which no earlier work was running."""


class Capacity:
    """Measures the work of a queue with so many `transactions`. `deliveries` is how many it should hold."""

    def __init__(self, transactions: int) -> None:
        self._least = _ROUNDS * transactions
        self._recent: deque[_Work] = deque()
        """The shortest run of the latest transactions that covers HORIZON_S, or more than any capacity needs."""
        self._events, self._batches, self._seconds = 0, 0.0, 0.0
        self._ended_at = -math.inf
        self.deliveries = self._least

    def note(self, events: int, batches: float, started_at: float, ended_at: float) -> None:
        """Add a transaction that has decided so many events, which fill so many `batches`."""
        work = _Work(events, batches, ended_at - max(started_at, self._ended_at))
        self._ended_at = ended_at
        self._recent.append(work)
        self._count(work, +1)
        while self._is_spare(self._recent[0]):
            self._count(self._recent.popleft(), -1)
        full_batch = self._events / self._batches
        done = self._events * HORIZON_S / max(self._seconds, _SHORTEST_SAMPLE_S)
        # Each change is a message to Orbit, so the capacity only halves and doubles.
        doublings = math.floor(math.log2(full_batch + done / self._least))
        self.deliveries = min(self._least << max(0, doublings), MAX_CAPACITY)

    def _is_spare(self, oldest: _Work) -> bool:
        return self._seconds - oldest.seconds >= HORIZON_S or self._events - oldest.events >= 2 * MAX_CAPACITY

    def _count(self, work: _Work, sign: int) -> None:
        self._events += sign * work.events
        self._batches += sign * work.batches
        self._seconds += sign * work.seconds

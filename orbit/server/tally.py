"""What a node has done so far. `run.monitor` makes metrics of it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from orbit.runtime.distribution import Distribution

DURATIONS_S: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)


class Tally:
    """Counts requests by status, open WebSockets by subprotocol, occurrences by outcome, and removed rows by table."""

    def __init__(self) -> None:
        self.requests: Counter[int] = Counter()
        self.durations = Distribution(DURATIONS_S)
        self.sessions: Counter[str] = Counter()
        self.occurrences: Counter[str] = Counter()
        self.removed: Counter[str] = Counter()

    def answered(self, status: int, seconds: float) -> None:
        """Count one HTTP request."""
        self.requests[status] += 1
        self.durations.add(seconds)

    @contextmanager
    def session(self, subprotocol: str) -> Iterator[None]:
        """Count a WebSocket while the context is open."""
        self.sessions[subprotocol] += 1
        try:
            yield
        finally:
            self.sessions[subprotocol] -= 1

"""Exact counts of the attempts that a runner was given."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class RunnerCounts:
    """The counts of all attempts assigned so far, by outcome or current state.

    Each assigned attempt is in exactly one of waiting, dropped and started. Each started attempt is in exactly one of
    calling, reporting, confirmed, refused and abandoned.
    """

    assigned: int = 0
    waiting: int = 0
    """Not started yet."""
    dropped: int = 0
    """Never started. The task function was not called, and the lease ends or was lost."""
    started: int = 0
    """Orbit confirmed the start."""
    calling: int = 0
    """The task function is running, and the attempt is not reported yet."""
    reporting: int = 0
    """The outcome is known, but Orbit has not confirmed the report yet."""
    confirmed: int = 0
    """Orbit answered the report."""
    refused: int = 0
    """Orbit refused the report permanently. This is a defect."""
    abandoned: int = 0
    """The runner ended before Orbit answered the report. Orbit notices when the lease ends."""
    evidence_only: int = 0
    """How many of the confirmed reports were only stored as evidence, because the lease was already lost."""
    running: int = 0
    """Running task functions, including those that continue after their attempt was reported."""
    reconnects: int = 0


class Tally:
    """The counts while they change. It calls `changed` after each change."""

    def __init__(self, changed: Callable[[], None]) -> None:
        self.changed = changed
        self._counts: Counter[str] = Counter()

    @property
    def counts(self) -> RunnerCounts:
        """The counts so far."""
        return RunnerCounts(**self._counts)

    def count(self, **more: int) -> None:
        """Add to counts by name."""
        for name, number in more.items():
            self._counts[name] += number
        self.changed()

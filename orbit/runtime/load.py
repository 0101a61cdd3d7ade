"""Decide how long the relay and the deliveries pause while all workers are busy, so that their work goes in batches.

The pause is a share of the time for which that load has lasted.

A rate cannot show load, because a chain of quick steps has a high rate too, and each wait would only slow it down. So
the caller detects load by a condition, such as that no worker has a free slot. If a wait starves the workers, that
condition no longer holds, and the waits begin at zero again. So a short burst hardly waits.
"""

from __future__ import annotations

from typing import Final

SHARE: Final = 0.5


class AdaptiveDelay:
    """The wait between two rounds of one job, which is at most `longest_s`. All times are in seconds of one clock."""

    def __init__(self, longest_s: float) -> None:
        self._longest_s = longest_s
        self._since: float | None = None
        self.wait_s = 0.0

    def note(self, now: float, *, loaded: bool) -> None:
        """Record the end of a round, and whether there was load ever since the one before."""
        if not loaded:
            self._since, self.wait_s = None, 0.0
        elif self._since is None:
            self._since = now
        else:
            self.wait_s = min(self._longest_s, SHARE * (now - self._since))

"""Find out whether two tables fit, for any number of rows, in 2 MB of memory. No I/O."""

from __future__ import annotations

from array import array
from typing import Final

PLACES: Final = 1 << 18
_BITS: Final = (1 << 64) - 1


class Balance:
    """What one table adds for a key, the other one must take away.

    Each key has a place, which it shares with others, and a number of its own. This number is added to the place or
    taken away. So a place is 0 if all its keys fit. Otherwise, it is 0 only by an accident with a chance of about 1 in
    2 ** 46.
    """

    def __init__(self) -> None:
        self._sums = array("Q", bytes(8 * PLACES))

    def add(self, key: str, times: int) -> None:
        """Add the key so many times, or take it away."""
        number = hash(key)
        place = number % PLACES
        self._sums[place] = (self._sums[place] + times * (number | 1)) & _BITS

    def fits(self, key: str) -> bool:
        """Return whether this key and all others with its place fit."""
        return not self._sums[hash(key) % PLACES]

    def all_fit(self) -> bool:
        """Return whether all keys fit."""
        return not any(self._sums)

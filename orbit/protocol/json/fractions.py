"""Read a JSON number with a fraction as a Decimal, and remember it, so that it is written back as a number.

Any other Decimal is written as a string. A subclass cannot mark the difference, because libraries go by the exact
class: msgspec would refuse it, and PyMySQL would quote it, so that MySQL calculates with it as a float. A Decimal has
neither attributes nor weak references. So the numbers are kept in a table until nothing else refers to them.
"""

from __future__ import annotations

import sys
from decimal import Decimal
from typing import Final

_ROOM: Final = 1_024


class _Table:
    """Has at most twice the numbers that were in use at the last sweep, and _ROOM more. Safe in any thread."""

    def __init__(self) -> None:
        self.numbers: dict[int, Decimal] = {}
        self._sweep_at = _ROOM

    def add(self, number: Decimal) -> None:
        self.numbers[id(number)] = number
        if len(self.numbers) > self._sweep_at:
            self._sweep()

    def _sweep(self) -> None:
        # How many references the counting itself adds depends on the version of Python. A new number measures that.
        unused = {0: Decimal(0)}
        numbers = [*unused.values(), *self.numbers.copy().values()]
        least, *counts = map(sys.getrefcount, numbers)
        for number, count in zip(numbers[1:], counts, strict=True):
            if count <= least:
                self.numbers.pop(id(number), None)
        self._sweep_at = 2 * len(self.numbers) + _ROOM


_TABLE: Final = _Table()


def read_fraction(text: str) -> Decimal:
    """Return the exact value of a JSON number."""
    _TABLE.add(number := Decimal(text))
    return number


def was_number(value: object) -> bool:
    """Whether this very object was made by `read_fraction`."""
    return id(value) in _TABLE.numbers


def fraction_text(number: Decimal) -> bytes:
    """Return JSON that is read as a fraction again. Decimal alone would write 1.5e1 as the integer 15."""
    text = str(number)
    return (f"{text}.0" if text.lstrip("-").isdigit() else text).encode()

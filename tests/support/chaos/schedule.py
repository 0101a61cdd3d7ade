"""Plan the faults of a run from its seed. Nothing else decides what happens when. No I/O."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

EVERY_S: Final = 1.5
FIRST_S: Final = 1.0


class Planned(NamedTuple):
    """One fault: when it begins, its name in the catalogue, which of several it concerns, and how long it lasts."""

    at_s: float
    name: str
    target: int
    lasts_s: float

    def __str__(self) -> str:
        return f"{self.at_s:5.1f} s  {self.name} ({self.target}, {self.lasts_s:.1f} s)"


def plan(seed: int, seconds: float, catalogue: Sequence[str], every_s: float = EVERY_S) -> list[Planned]:
    """Plan one fault every few seconds. None comes again before all others have had their turn."""
    dice = random.Random(seed)
    planned: list[Planned] = []
    names: list[str] = []
    for number in range(max(1, round((seconds - FIRST_S) / every_s)) if catalogue else 0):
        if not names:
            names = dice.sample(sorted(catalogue), len(catalogue))
        at_s = FIRST_S + every_s * (number + dice.random())
        planned.append(Planned(at_s, names.pop(), dice.randrange(6), 0.5 + 2.5 * dice.random()))
    return planned

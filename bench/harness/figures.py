"""The figures of a case, calculated from the samples of all its rounds.

A machine's speed varies between rounds more than within one. So each round has its own ratio. In place of a median,
an application's p99 is that of all rounds' requests.
"""

from __future__ import annotations

from statistics import median
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.harness.requests import P99, pooled_p99

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

BESIDE: Final = ", beside "
"""It stands between a case's name and the commit that `--beside` has compared it with."""
SHARE: Final = "share of the limit"


class Spread(NamedTuple):
    """The median of some values, the least and the most."""

    median: float
    least: float
    most: float


class Line(NamedTuple):
    """One unit of a case. `times_as_good` is above 1 if the subject was better, also for a cost."""

    unit: str
    subject: Spread
    reference: Spread | None = None
    times_as_good: Spread | None = None


def spread(values: Sequence[float]) -> Spread:
    """Return the median and the range."""
    return Spread(median(values), min(values), max(values))


def lines(result: Mapping[str, Any]) -> list[Line]:
    """Return a line for each unit that the subject of this case has."""
    subject, reference = result["samples"]["subject"], result["samples"].get("reference")
    found = []
    for unit in subject[0]["values"]:
        ours = [sample["values"][unit] for sample in subject]
        if not reference or unit not in reference[0]["values"]:
            found.append(Line(unit, spread(ours)))
            continue
        theirs = [sample["values"][unit] for sample in reference]
        ratios = [_times_as_good(unit, *pair) for pair in zip(ours, theirs, strict=True)]
        spreads = [spread(ours), spread(theirs), spread(ratios)]
        if unit == P99 and subject[0].get("tail"):
            our_p99, their_p99 = pooled_p99(subject), pooled_p99(reference)
            pooled = our_p99, their_p99, _times_as_good(unit, our_p99, their_p99)
            spreads = [rounds._replace(median=value) for rounds, value in zip(spreads, pooled, strict=True)]
        found.append(Line(unit, *spreads))
    return found


def _times_as_good(unit: str, ours: float, theirs: float) -> float:
    """More of a rate or of its limit is better, and less of any other unit. Two zeros are a draw."""
    if ours == theirs:
        return 1.0
    dividend, divisor = (ours, theirs) if unit.endswith("/s") or unit == SHARE else (theirs, ours)
    return dividend / max(divisor, 1e-9)

"""The positions of bars in a chart. No I/O; the templates write the SVG."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

HEIGHT: Final = 40.0
GAP: Final = 0.2
_LEAST: Final = 1.5
"""The height of the smallest bar, so that a single event among thousands can be seen."""


class Bar(NamedTuple):
    """One period of a chart: how many were good and bad, and what to call it."""

    good: int
    bad: int
    name: str


class Block(NamedTuple):
    """A rectangle of the chart. The width of a period is 1, and the chart is HEIGHT high."""

    x: float
    y: float
    width: float
    height: float
    kind: str
    name: str


class Chart(NamedTuple):
    """What a template needs to draw and describe a chart."""

    title: str
    blocks: list[Block]
    width: int
    highest: int
    good: int
    bad: int
    begin: str
    unit: str


def chart(
    title: str, bars: Sequence[Bar], *, begin: str, unit: str, names: tuple[str, str] = ("stored", "not stored")
) -> Chart:
    """Place the bars beside each other, the bad part on top of the good one.

    `begin` says when the first period was. `unit` is the length of a period. `names` are those of the two parts.
    """
    highest = max((bar.good + bar.bad for bar in bars), default=0)
    blocks = []
    for place, bar in enumerate(bars):
        top = HEIGHT
        for kind, count, name in (("good", bar.good, names[0]), ("bad", bar.bad, names[1])):
            if count:
                height = max(_LEAST, round(count / highest * (HEIGHT - 2 * _LEAST), 2))
                top = round(top - height, 2)
                blocks.append(Block(place + GAP / 2, top, 1 - GAP, height, kind, f"{bar.name}: {count:,} {name}"))
    return Chart(
        title,
        blocks,
        len(bars),
        highest,
        sum(bar.good for bar in bars),
        sum(bar.bad for bar in bars),
        begin,
        unit,
    )

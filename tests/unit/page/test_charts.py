"""The bars of a chart."""

from __future__ import annotations

import pytest

from orbit.page.charts import HEIGHT, Bar, chart

pytestmark = pytest.mark.lowest


def test_the_highest_bar_fits_and_the_smallest_can_be_seen() -> None:
    made = chart("Title", [Bar(0, 0, "a"), Bar(9_999, 1, "b"), Bar(1, 0, "c")], begin="then", unit="1 s")
    assert (made.width, made.highest, made.good, made.bad) == (3, 10_000, 10_000, 1)
    assert [(int(one.x), one.kind, one.name) for one in made.blocks] == [
        (1, "good", "b: 9,999 stored"),
        (1, "bad", "b: 1 not stored"),
        (2, "good", "c: 1 stored"),
    ]
    assert all(one.y >= 0 and one.y + one.height <= HEIGHT + 0.01 and one.height > 1 for one in made.blocks)


def test_nothing_is_drawn_for_nothing() -> None:
    assert chart("Title", [], begin="then", unit="1 s").blocks == []

"""Durations as people write them."""

from __future__ import annotations

from datetime import timedelta

import click
import pytest

from orbit.terminal.durations import Duration, in_words, milliseconds

pytestmark = pytest.mark.lowest

ANY = Duration(timedelta(milliseconds=500), timedelta(days=30))


@pytest.mark.parametrize(
    ("text", "duration"),
    [
        ("500ms", timedelta(milliseconds=500)),
        ("90s", timedelta(seconds=90)),
        ("1h30m", timedelta(minutes=90)),
        *((text, timedelta(minutes=90)) for text in ("1.5h", " 1H 30min ", "90 minutes")),
        *((text, timedelta(minutes=90)) for text in ("90 mins", "1 hour, 30 minutes", "1hr and 30  mins", "5400secs")),
        ("2hrs", timedelta(hours=2)),
        ("2 wks", timedelta(days=14)),
        ("1w", timedelta(days=7)),
        ("30d", timedelta(days=30)),
        ("1m500ms", timedelta(seconds=60.5)),
    ],
)
def test_a_duration_has_units(text: str, duration: timedelta) -> None:
    assert ANY.convert(text, None, None) == duration


@pytest.mark.parametrize(
    ("text", "says"),
    [
        *(
            (text, "such as 500ms")
            for text in ("", "5", "s", "-1s", "1.000s", "1,5h", "3M", "٣s", "1 month", "1234567s")
        ),
        ("90", "no unit"),
        *((text, "no fixed length") for text in ("3M", "2 months", "1y")),
        ("499ms", "between 500ms and 30d"),
        ("31d", "between 500ms and 30d"),
        ("999999d999999d", "between 500ms and 30d"),
    ],
)
def test_anything_else_is_refused(text: str, says: str) -> None:
    with pytest.raises(click.BadParameter, match=says):
        ANY.convert(text, None, None)


def test_a_duration_is_written_in_its_largest_unit() -> None:
    assert [in_words(timedelta(milliseconds=one)) for one in (0, 1, 1000, 90_000, 3_600_000)] == [
        *("0s", "1ms", "1s", "90s", "1h")
    ]
    assert milliseconds(timedelta(seconds=1.5)) == 1500

"""How pages write numbers and times."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone

import pytest

from orbit.page.words import moment, number, short, size, span
from orbit.protocol.json.values import new_ids

pytestmark = pytest.mark.lowest


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        *((-1, "0 s"), (0, "0 s"), (0.0384, "0.038 s"), (2, "2 s"), (59.9, "59 s"), (60, "1 min")),
        *((61, "1 min"), (3600, "1 h"), (3661, "1 h 1 min"), (90_000, "1 d 1 h"), (86_400 * 3, "3 d")),
    ],
)
def test_a_duration_has_at_most_two_units(seconds: float, text: str) -> None:
    assert span(seconds) == text


def test_numbers_are_easy_to_compare() -> None:
    assert (number(9_999, 10_000), number(10_000, 10_000), number(1_234_567)) == ("9,999", "10,000+", "1,234,567")
    assert [size(count) for count in (0, 1023, 1536, 16 * 1024, 3 * 1024**4)] == [
        *("0 bytes", "1,023 bytes", "1.5 KiB", "16 KiB", "3.0 TiB")
    ]


def test_times_are_in_utc() -> None:
    at = datetime(2026, 1, 31, 23, 59, 58, tzinfo=UTC)
    assert moment(at) == moment(at.replace(tzinfo=None)) == "01-31 23:59:58"
    assert moment(at.astimezone(timezone(timedelta(hours=8)))) == "01-31 23:59:58"


def test_ids_of_the_same_moment_can_be_told_apart() -> None:
    assert short("01a2a2e7e6ea0b0829ce0832f68923c8") == "…f68923c8"
    assert len({short(one) for one in new_ids(100)}) == 100

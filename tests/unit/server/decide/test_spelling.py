"""Cron expressions and zones as people write them."""

from __future__ import annotations

from datetime import datetime, timedelta
from itertools import product

import pytest

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.schedules import zone_warning
from orbit.server.decide import spelling
from orbit.server.decide.recurrence import Cron

SUNDAY = datetime.fromisoformat("2026-01-04")


def times(expression: str, count: int = 30) -> list[datetime]:
    found = [SUNDAY]
    for _ in range(count):
        found.append(Cron(expression, "UTC").after(found[-1]))
    return found[1:]


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("0 9 * * SAT-SUN", "0 9 * * 6,7"),
        ("0 9 * * FRI-SUN", "0 9 * * 5-7"),
        ("0 9 * * wed,6-0", "0 9 * * 3,6,7"),
        ("0 9 * * Monday-Thurs", "0 9 * * 1-4"),
        ("0 9 1 November-feb *", "0 9 1 1,2,11,12 *"),
        ("0 9 1 12-1 *", "0 9 1 1,12 *"),
        ("0 12 ? * MON", "0 12 * * 1"),
        ("0 12 ? * MON#2", "0 12 * * 1#2"),
        ("0 12 15 * ?", "0 12 15 * *"),
        ("0 9, 17 * * *", "0 9,17 * * *"),
        (" @DAILY ", "0 0 * * *"),
    ],
)
def test_an_ordinary_expression_has_the_times_that_were_meant(typed, meant):
    assert times(spelling.cron(typed)) == times(meant)


def test_each_range_of_weekdays_has_the_days_from_its_start_to_its_end():
    names = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")
    for start, end in product(range(7), repeat=2):
        found = times(spelling.cron(f"0 0 * * {names[start]}-{names[end]}"), 7)
        expected = {(start + step) % 7 for step in range((end - start) % 7 + 1)}
        assert {(one - SUNDAY) // timedelta(days=1) % 7 for one in found} == expected


@pytest.mark.parametrize("text", ["0 9 * * mon-fri", "0 9 * * 6-7", "0 0 LW jan-Jun/2 *", "0 0 * * 5L", "@daily"])
def test_an_expression_that_was_always_accepted_is_stored_as_it_is(text):
    assert spelling.cron(text) == text


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        ("0 12 ? * 2", "MON"),
        ("? 12 * * *", r"\?"),
        ("0 0 12 ? * MON", "seconds"),
        ("0 22-2 * * *", "22-23,0-5"),
        ("0 0 * * FRI-MON/2", "ascending"),
        ("@reboot", "@daily"),
        ("0 0 1 " + ",".join(["9-8"] * 60) + " *", "256"),
    ],
)
def test_another_expression_gets_the_form_that_works(typed, advice):
    with pytest.raises(InvalidValue, match=advice):
        times(spelling.cron(typed))


@pytest.mark.parametrize(
    ("typed", "name"),
    [("utc", "UTC"), ("europe/berlin", "Europe/Berlin"), (" America/New York ", "America/New_York"), ("EST", "EST")],
)
def test_a_zone_can_be_in_any_case(typed, name):
    assert spelling.zone(typed) == name


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        *((one, "Etc/GMT-8") for one in ("UTC+8", "gmt+8", "+08:00", "UTC +0800")),
        ("UTC-5", r"Etc/GMT\+5"),
        ("UTC+5:30", "Asia/Shanghai$"),
        ("Berlin", "mean Europe/Berlin"),
        ("Asia/Shangai", "mean Asia/Shanghai"),
        ("PST", "abbreviation"),
    ],
)
def test_another_zone_gets_the_form_that_works(typed, advice):
    with pytest.raises(InvalidValue, match=advice):
        spelling.zone(typed)


def test_only_a_misleading_zone_has_a_warning():
    assert "is UTC-8" in zone_warning("Etc/GMT+8")
    assert "is UTC+10" in zone_warning("Etc/GMT-10")
    assert "America/New_York" in zone_warning("EST")
    assert [zone_warning(one) for one in ("UTC", "Etc/GMT+0", "EST5EDT", "Asia/Shanghai")] == [None] * 4

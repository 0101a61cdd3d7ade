"""The times of schedules. The tables are from the calendar and the zones' rules; all times are UTC."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from orbit.protocol.errors import InvalidValue
from orbit.server.decide.recurrence import Cron, Interval

pytestmark = pytest.mark.lowest

BERLIN, NEW_YORK, LORD_HOWE = "Europe/Berlin", "America/New_York", "Australia/Lord_Howe"
MINUTE = timedelta(minutes=1)


@pytest.mark.parametrize(
    ("zone", "expression", "times"),
    [
        # 02:00 becomes 03:00, and 03:00 becomes 02:00, both at 01:00 UTC.
        (BERLIN, "30 2 * * *", "2026-03-28T01:30 2026-03-29T01:00 2026-03-30T00:30"),
        (BERLIN, "30 2 * * *", "2026-10-24T00:30 2026-10-25T00:30 2026-10-26T01:30"),
        (BERLIN, "30 2 * * *", "2026-10-25T01:10 2026-10-26T01:30"),
        (BERLIN, "30 * * * *", "2026-03-29T00:00 2026-03-29T00:30 2026-03-29T01:30"),
        (BERLIN, "@hourly", "2026-10-24T23:00 2026-10-25T00:00 2026-10-25T01:00 2026-10-25T02:00"),
        # 02:00 becomes 03:00 at 07:00 UTC, and 02:00 becomes 01:00 at 06:00 UTC.
        (NEW_YORK, "30 2 * * *", "2026-03-07T07:30 2026-03-08T07:00 2026-03-09T06:30"),
        (NEW_YORK, "30 1 * * *", "2026-10-31T05:30 2026-11-01T05:30 2026-11-02T06:30"),
        # 02:00 becomes 02:30 at 15:30 UTC, and 02:00 becomes 01:30 at 15:00 UTC.
        (LORD_HOWE, "15 2 * * *", "2026-10-02T15:45 2026-10-03T15:30 2026-10-04T15:15"),
        (LORD_HOWE, "45 1 * * *", "2026-04-03T14:45 2026-04-04T14:45 2026-04-05T15:15"),
        (LORD_HOWE, "*/30 3 * * *", "2026-10-03T12:00 2026-10-03T16:00 2026-10-03T16:30"),
        ("UTC", "0 0 31 * *", "2026-01-01 2026-01-31 2026-03-31 2026-05-31 2026-07-31 2026-08-31"),
        ("UTC", "0 0 L * *", "2027-01-31 2027-02-28 2027-03-31 2027-04-30"),
        ("UTC", "0 0 L * *", "2028-01-31 2028-02-29 2028-03-31"),
        ("UTC", "0 0 29 2 *", "2089-01-01 2092-02-29 2096-02-29 2104-02-29"),
        # Either day is enough, unless one begins with a star.
        ("UTC", "0 0 13 * FRI", "2026-01-03 2026-01-09 2026-01-13 2026-01-16"),
        ("UTC", "0 0 */2 * FRI", "2026-01-01 2026-01-09 2026-01-23"),
    ],
)
def test_each_time_follows_the_one_before(zone: str, expression: str, times: str) -> None:
    expected = [datetime.fromisoformat(one) for one in times.split()]
    assert [Cron(expression, zone).after(one) for one in expected[:-1]] == expected[1:]


@pytest.mark.long
@pytest.mark.parametrize(
    ("zone", "day"),
    [
        *((BERLIN, "2026-03-28"), (BERLIN, "2026-10-24"), (NEW_YORK, "2026-03-07"), (NEW_YORK, "2026-10-31")),
        *((LORD_HOWE, "2026-04-04"), (LORD_HOWE, "2026-10-03")),
        *(("America/Santiago", "2025-04-05"), ("America/Santiago", "2025-09-06")),  # changes at midnight
    ],
)
def test_from_any_moment_the_next_time_is_that_of_a_daemon_that_wakes_each_minute(zone: str, day: str) -> None:
    """Debian's daemon runs jobs with a star by the clock, and the others when the clock first passes their time."""
    moments = [datetime.fromisoformat(day) + number * MINUTE for number in range(3 * 24 * 60)]
    clock = [one.replace(tzinfo=UTC).astimezone(ZoneInfo(zone)).replace(tzinfo=None) for one in moments]
    assert clock[-1] - clock[0] != moments[-1] - moments[0]
    reached, passed = clock[0], []
    for moment, shown in zip(moments, clock, strict=True):
        while reached < shown:
            reached += MINUTE
            passed.append((moment, reached))
    for minute, minutes in {"0": {0}, "15,45": {15, 45}, "*/20": {0, 20, 40}}.items():
        for hour in ("0", "1", "2", "3", "23", "*"):
            seen = zip(moments, clock, strict=True) if "*" in minute + hour else passed
            runs = [at for at, shown in seen if shown.minute in minutes and hour in {"*", str(shown.hour)}]
            rule = Cron(f"{minute} {hour} * * *", zone)
            for moment in moments[10 * 60 : 34 * 60 : 25]:
                assert rule.after(moment) == next(at for at in runs if at > moment), (rule, moment)


def test_an_interval_does_not_drift() -> None:
    anchor = datetime.fromisoformat("2026-01-01")
    rule = Interval(timedelta(milliseconds=1_500), anchor)
    assert rule.after(anchor + timedelta(days=900, seconds=0.7)) == anchor + timedelta(days=900, seconds=1.5)


@pytest.mark.parametrize(
    ("expression", "named"),
    [("*/90 * * * *", "minute"), ("0 1,2-23/48 * * *", "hour"), ("0 9 * * Monday", "SUN"), ("@every 5m", "interval")],
)
def test_an_expression_that_cannot_mean_what_it_says_is_refused_with_advice(expression, named):
    moment = datetime.fromisoformat("2026-01-01")
    with pytest.raises(InvalidValue, match=named):
        Cron(expression, "UTC").after(moment)
    assert Cron("*/60 */24 * * *", "UTC").after(moment) == moment + timedelta(days=1)

"""The times of a cron expression or an interval. All times are UTC without a zone, like those of the database."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache, lru_cache
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from cronsim import CronSim, CronSimError

from orbit.protocol.errors import InvalidValue

_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_FIELDS: Final = {
    "minute": (60, "0 to 59"),
    "hour": (24, "0 to 23"),
    "day-of-month": (31, "1 to 31, in a month that has this day"),
    "month": (12, "1 to 12 or JAN to DEC"),
    "day-of-week": (7, "0 to 7 or SUN to SAT"),
}
"""By cronsim's names: the length of each field's cycle, and its values."""
_YEARS: Final = 50
"""How far to search, as cronsim does."""
_LARGEST_CHANGE: Final = timedelta(hours=3)


@dataclass(frozen=True, slots=True)
class Interval:
    """The times that are whole steps away from `anchor`, so delays do not add up."""

    step: timedelta
    anchor: datetime

    def after(self, moment: datetime) -> datetime:
        """Return the first time that is later than `moment`."""
        return moment + self.step - (moment - self.anchor) % self.step


@dataclass(frozen=True, slots=True)
class Cron:
    """The times of an expression, by the rules of Debian's cron(8) when clocks change.

    If minute or hour begin with `*`, these are all moments at which the clock shows a match. Otherwise, a time that the
    clock skips comes directly after the change, and one that it repeats comes only the first time.
    """

    expression: str
    zone: str

    def after(self, moment: datetime) -> datetime:
        """Return the first time that is later than `moment`. Raises InvalidValue."""
        return _after(self.expression, self.zone, moment)


Rule = Interval | Cron


@lru_cache(maxsize=4_096)  # schedules that are due together mostly ask the same
def _after(expression: str, zone: str, moment: datetime) -> datetime:
    fields = _NICKNAMES.get(expression, expression).split()
    _check_form(fields)
    if zone not in zones():
        raise InvalidValue("zone", "must be an IANA time zone, such as Europe/Berlin")
    search = _next_match if "*" in {fields[0][0], fields[1][0]} else _next_fixed
    try:
        found = search(" ".join(fields), ZoneInfo(zone), moment.replace(tzinfo=UTC))
    except CronSimError as error:
        name = str(error).removeprefix("Bad ")
        allowed = f"; use *, {_FIELDS[name][1]}, lists and ascending ranges" if name in _FIELDS else ""
        allowed += ", such as 9-17, or 22-23,0-5 over midnight" if name == "hour" else ""
        raise InvalidValue("cron", f"has a wrong or impossible {name}{allowed}") from None
    if found is None:
        raise InvalidValue("cron", "names a time that never comes")
    return found.replace(tzinfo=None)


def _check_form(fields: list[str]) -> None:
    if len(fields) != len(_FIELDS):
        if fields and fields[0].startswith("@"):
            raise InvalidValue(
                "cron", f"can be {', '.join(_NICKNAMES)}, or five fields; an interval has its own option"
            )
        advice = "leave out seconds, year and command; a zone and an interval have their own options"
        raise InvalidValue("cron", f"must have five fields: minute, hour, day of month, month, day of week; {advice}")
    for field, (name, (cycle, _)) in zip(fields, _FIELDS.items(), strict=True):
        # A step starts again with each cycle: */90 would run every 60 minutes.
        if any(int(step) > cycle for step in re.findall(r"/0*([0-9]{1,9})", field)):
            raise InvalidValue("cron", f"has a step of more than {cycle} for the {name}; use an interval instead")


@cache
def zones() -> set[str]:
    """Return the names of all time zones."""
    return available_timezones() - {"localtime"}  # which can differ between nodes


def _next_fixed(expression: str, zone: ZoneInfo, moment: datetime) -> datetime | None:
    # Asked during a repeated hour, cronsim begins with times of the first round.
    times = (occurrence.astimezone(UTC) for occurrence in CronSim(expression, moment.astimezone(zone)))
    return next((occurrence for occurrence in times if occurrence > moment), None)


def _next_match(expression: str, zone: ZoneInfo, moment: datetime) -> datetime | None:
    # cronsim gets no zone here, because it misses times after a change of half an hour. If the clock is about to go
    # back, times that it has already shown come again.
    start = min((moment + lead).astimezone(zone).replace(tzinfo=None) - lead for lead in (timedelta(), _LARGEST_CHANGE))
    found: list[datetime] = []
    for shown in CronSim(expression, start):
        first, second = (shown.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1))
        if first <= second:  # otherwise the clock skips it (PEP 495)
            found += [occurrence for occurrence in (first, second) if occurrence > moment]
        if first in found or shown.year > start.year + _YEARS:
            break
    return min(found, default=None)

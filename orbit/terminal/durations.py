"""Durations as people write them, such as 90s or 1h30m."""

from __future__ import annotations

import re
from datetime import timedelta
from itertools import pairwise
from typing import Any, Final

import click

_UNITS: Final = {"d": "days", "h": "hours", "m": "minutes", "s": "seconds", "ms": "milliseconds"}
_SPELLINGS: Final = {
    spelling: name
    for short, name in {**_UNITS, "w": "weeks"}.items()
    for spelling in (short, name, name.removesuffix("s"))
} | {
    short + plural: name
    for short, name in {
        "wk": "weeks",
        "hr": "hours",
        "min": "minutes",
        "sec": "seconds",
        "msec": "milliseconds",
    }.items()
    for plural in ("", "s")
}
_JOINER: Final = re.compile(r"(?<=[A-Za-z])(?:,? and |, ?)(?=[0-9])")
_CALENDAR: Final = re.compile(r"M|(?i:mos?|mon|months?|y|yrs?|years?)")
# Not three digits after the point, because 1.000s can mean a thousand seconds.
_PART: Final = re.compile(r"([0-9]{1,6}(?:\.[0-9]{1,2})?) ?([A-Za-z]+) ?")
_WHOLE: Final = re.compile(f"(?:{_PART.pattern}){{1,5}}")
_LONGEST_WRITTEN: Final = timedelta(days=999_999)
_FORM: Final = "a duration such as 500ms, 90s, 1h30m or 7d"


class Duration(click.ParamType):  # type: ignore[type-arg]  # - click 8.1 takes no subscript
    """A duration between two limits."""

    name = "duration"

    def __init__(self, shortest: timedelta, longest: timedelta) -> None:
        self._shortest = shortest
        self._longest = longest

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> timedelta:
        """Convert the text of an argument."""
        if isinstance(value, timedelta):
            return value
        text = _plain(value)
        parts = _PART.findall(text) if _WHOLE.fullmatch(text) else []
        if any(_CALENDAR.fullmatch(unit) for _, unit in parts):
            self.fail(f"months and years have no fixed length, and M can mean months; give {_FORM}", param, ctx)
        if not parts or any(unit.lower() not in _SPELLINGS for _, unit in parts):
            self.fail(f"has no unit; give {_FORM}" if text.isdigit() else f"must be {_FORM}", param, ctx)
        duration = sum((_length(count, unit) for count, unit in parts), timedelta())
        if not self._shortest <= duration <= self._longest:
            self.fail(f"must be between {in_words(self._shortest)} and {in_words(self._longest)}", param, ctx)
        return duration


class Period(Duration):
    """An age after which something is deleted. That cannot be undone, so a spelling with two readings is refused."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> timedelta:
        """Convert the text of an argument."""
        if isinstance(value, str) and (ambiguity := _ambiguity_of(value)):
            self.fail(ambiguity, param, ctx)
        return super().convert(value, param, ctx)


def _ambiguity_of(text: str) -> str | None:
    parts = _PART.findall(plain) if _WHOLE.fullmatch(plain := _plain(text)) else []
    if not parts or any(unit == "M" or unit.lower() not in _SPELLINGS for _, unit in parts):
        return None  # `Duration` refuses it
    count, first_unit = parts[0]
    if first_unit == "m":  # in 1h30m, nobody takes it for months
        return f"m can mean minutes or months; write {count}min for minutes, or {float(count) * 31:.0f}d for months"
    # The parts of one duration, such as 1d 12h, are each less than the unit before them.
    if any(_length(*later) >= _length("1", unit) for (_, unit), later in pairwise(parts)):
        return "can mean two times or their sum; write one time, with the largest unit first, such as 37d or 1d 12h"
    return None


def _plain(text: str) -> str:
    return _JOINER.sub(" ", " ".join(text.split()))


def _length(count: str, unit: str) -> timedelta:
    return timedelta(**{_SPELLINGS[unit.lower()]: float(count)})


def spelled_out(duration: timedelta) -> str:
    """Write a duration with the full names of its units, such as `1 day 12 hours`, which `Duration` can read.

    A negative one becomes zero, and a huge one the longest that can be written. `Duration` then names its limits.
    """
    rest, parts = min(max(duration, timedelta()), _LONGEST_WRITTEN), []
    for name in _UNITS.values():
        count, rest = divmod(rest, timedelta(**{name: 1}))
        if count:
            parts.append(f"{count} {name.removesuffix('s') if count == 1 else name}")
    return " ".join(parts) or "0 seconds"


def in_words(duration: timedelta) -> str:
    """Write a duration in the largest unit that needs no fraction."""
    for unit, name in _UNITS.items():
        count, rest = divmod(duration, timedelta(**{name: 1}))
        if count and not rest:
            return f"{count}{unit}"
    return "0s"


def milliseconds(duration: timedelta) -> int:
    """Return a duration as Orbit's interfaces have it."""
    return duration // timedelta(milliseconds=1)

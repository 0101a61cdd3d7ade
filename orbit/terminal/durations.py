"""Durations as people write them, such as 90s or 1h30m."""

from __future__ import annotations

import re
from datetime import timedelta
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
        text = _JOINER.sub(" ", " ".join(value.split()))
        parts = _PART.findall(text) if _WHOLE.fullmatch(text) else []
        if any(_CALENDAR.fullmatch(unit) for _, unit in parts):
            self.fail(f"months and years have no fixed length, and M can mean months; give {_FORM}", param, ctx)
        if not parts or any(unit.lower() not in _SPELLINGS for _, unit in parts):
            self.fail(f"has no unit; give {_FORM}" if text.isdigit() else f"must be {_FORM}", param, ctx)
        duration = sum((timedelta(**{_SPELLINGS[unit.lower()]: float(n)}) for n, unit in parts), timedelta())
        if not self._shortest <= duration <= self._longest:
            self.fail(f"must be between {in_words(self._shortest)} and {in_words(self._longest)}", param, ctx)
        return duration


def in_words(duration: timedelta) -> str:
    """Write a duration in the largest unit that needs no fraction."""
    for unit, name in _UNITS.items():
        count, rest = divmod(duration, timedelta(**{name: 1}))
        if count and not rest:
            return f"{count}{unit}"
    return "0s"


def milliseconds(duration: timedelta) -> int:
    """Return a duration as the platform's interfaces have it."""
    return duration // timedelta(milliseconds=1)

"""Turn cron expressions and zones, as people write them, into the forms that are stored.

A form that `recurrence` accepts stays as it is, so that declaring a stored schedule again changes nothing.
"""

from __future__ import annotations

import difflib
import re
from typing import Final

from orbit.protocol.errors import InvalidValue
from orbit.server.decide.recurrence import zones

_MONTHS: Final = (
    *("JANUARY", "FEBRUARY", "MARCH", "APRIL", "MAY", "JUNE"),
    *("JULY", "AUGUST", "SEPTEMBER", "OCTOBER", "NOVEMBER", "DECEMBER"),
)
_DAYS: Final = ("SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY")
_LONGEST: Final = 256
_OFFSET: Final = re.compile(r"(?:UTC|GMT)? *([+-]) *([0-9]{1,2})(?::?([0-9]{2}))?", re.IGNORECASE)


def cron(text: str) -> str:
    """Return the expression to store. Raises InvalidValue for a form whose meaning is not certain."""
    fields = re.sub(r"\s*,\s*", ",", text).split()
    if len(fields) != 5:
        whole = " ".join(fields)
        return whole.lower() if whole.startswith("@") else whole
    minute, hour, day, month, weekday = fields
    if "?" in minute + hour:
        raise InvalidValue("cron", "can have ? only for the day of month or of week; use * or a number")
    if day == "?" and re.search(r"(?<![#/0-9])[0-9]", weekday):
        raise InvalidValue("cron", "has ? as in Quartz, where 1 is Sunday, but here 1 is Monday; use names such as MON")
    day, weekday = ("*" if field == "?" else field for field in (day, weekday))
    stored = " ".join((minute, hour, day, _named(month, _MONTHS, 1), _named(weekday, _DAYS, 0)))
    if len(stored) > _LONGEST:
        raise InvalidValue("cron", f"is longer than {_LONGEST} characters when its ranges are written out")
    return stored


def _named(field: str, names: tuple[str, ...], first: int) -> str:
    """Shorten names to three letters, and split ranges that pass the end of the week or year."""
    short = [name[:3] for name in names]
    places = {name: place for place, name in enumerate(short)} | {
        str(first + index): index for index in range(len(short))
    }

    def shortened(word: re.Match[str]) -> str:
        return word[0][:3] if any(name.startswith(word[0].upper()) for name in names) else word[0]

    def ascending(term: str) -> str:
        start, end = (places.get(bound) for bound in term.upper().partition("-")[::2])
        if start is None or end is None or start <= end:
            return term
        parts = (short[start:], short[: end + 1])
        return ",".join(part[0] if len(part) == 1 else f"{part[0]}-{part[-1]}" for part in parts)

    return ",".join(map(ascending, re.sub("[A-Za-z]{4,}", shortened, field).split(",")))


def zone(text: str) -> str:
    """Return the IANA name of a zone, in whichever case it is written. Raises InvalidValue."""
    if text in zones():
        return text
    known = {name.lower(): name for name in sorted(zones())}
    wanted = "_".join(text.lower().split())
    if wanted in known:
        return known[wanted]
    if offset := _OFFSET.fullmatch(text.strip()):
        # POSIX and the names in Etc count westwards, and everybody else eastwards.
        sign, hours, minutes = offset[1], int(offset[2]), int(offset[3] or 0)
        fixed = f"Etc/GMT{'-' if sign == '+' else '+'}{hours}"
        hint = f", or {fixed} for UTC{sign}{hours} all year (its sign is reversed)"
        usable = fixed in zones() and not minutes
        raise InvalidValue("zone", f"is an offset; name a place such as Asia/Shanghai{hint if usable else ''}")
    close = [name for name in known if name.endswith(f"/{wanted}")] or difflib.get_close_matches(wanted, known, 1, 0.85)
    hint = f"did you mean {known[close[0]]}?" if close else "name a place such as Europe/Berlin, not an abbreviation"
    raise InvalidValue("zone", f"is not an IANA time zone; {hint}")

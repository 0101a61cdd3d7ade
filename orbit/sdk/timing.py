"""Check the times of a schedule as far as that is possible without a node, which has the last word."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any, Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

from msgspec import UNSET

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.schedules import CatchUp, Overlap
from orbit.protocol.http.tasks import DAY_MS
from orbit.protocol.json.members import read_word
from orbit.sdk.errors import InvalidRequest
from orbit.sdk.submission import milliseconds, whole

_FIELDS: Final = {"minute": (0, 59), "hour": (0, 23), "day of month": (1, 31), "month": (1, 12), "day of week": (0, 7)}
_VALUE: Final = re.compile(r"(?<![/#0-9])[0-9]{1,9}")  # not a step, as in */90, or a week, as in MON#2


def timing_of(
    *,
    cron: str | None = None,
    zone: object = None,
    every_s: object = None,
    catch_up: object = CatchUp.LATEST,
    catch_up_limit: object = 100,
    overlap: object = Overlap.SKIP,
) -> dict[str, Any]:
    """Return the members of a DeclareSchedule other than its task. Raises InvalidRequest."""
    if (cron is None) == (every_s is None):
        raise InvalidRequest("give either cron or every_s")
    try:
        return {
            "cron": UNSET if cron is None else cron,
            "zone": UNSET if zone is None else str(zone),
            "every_ms": UNSET if every_s is None else milliseconds(every_s, "every_s", 1_000, 366 * DAY_MS),
            "catch_up": read_word(CatchUp, str(catch_up).upper(), "catch_up"),
            "catch_up_limit": whole(catch_up_limit, "catch_up_limit"),
            "overlap": read_word(Overlap, str(overlap).upper(), "overlap"),
        }
    except InvalidValue as error:
        raise InvalidRequest(str(error)) from None


def check_cron(cron: object) -> None:
    """Raise InvalidRequest if the number of fields or a number in one is wrong. Names are left to the node."""
    if not isinstance(cron, str):
        raise InvalidRequest(f'cron: must be a str such as "0 3 * * *", not {type(cron).__name__}')
    fields = re.sub(r"\s*,\s*", ",", cron).split()
    if len(fields) == 1 and fields[0].startswith("@"):
        return
    if len(fields) != len(_FIELDS):
        raise InvalidRequest(f"cron: must have five fields: {', '.join(_FIELDS)}; None switches the schedule off")
    for field, (name, (least, most)) in zip(fields, _FIELDS.items(), strict=True):
        if any(not least <= int(value) <= most for value in _VALUE.findall(field)):
            raise InvalidRequest(f"cron: the {name} must be from {least} to {most}")


def doubt_about_zone(zone: str) -> str | None:
    """Return a warning if this machine does not know a zone. Raises InvalidRequest if no node can know it."""
    with suppress(ZoneInfoNotFoundError, ValueError, OSError):
        ZoneInfo(zone)
        return None
    known = {name.lower(): name for name in sorted(available_timezones())}
    wanted = "_".join(zone.lower().split())
    if not known or wanted in known:
        return None
    meant = next((name for lower, name in known.items() if lower.endswith(f"/{wanted}")), "Europe/Berlin")
    advice = f"name a place such as {meant}"
    # A node may know newer zones, but those all have a slash. Some systems leave out the old names, such as Japan.
    if "/" not in zone and "japan" in known:
        raise InvalidRequest(f"zone: is not an IANA time zone; {advice}")
    return f"zone: is not a time zone that this machine knows; {advice}"

"""A time in the past as the value of an option, such as 2026-01-31 or 12h."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import click

from orbit.protocol.json.values import format_time
from orbit.terminal.durations import Duration

_AGO: Final = Duration(timedelta(0), timedelta(days=36500))
_TIME: Final = re.compile(r"(?P<date>\d{4}-?(?:\d\d-?\d\d|W\d\d-?\d?))(?:[T _](?P<time>\d.*)| ?(?P<zone>Z|[+-].+))?")
_CLOCKS_DIFFER: Final = timedelta(minutes=1)


class Since(click.ParamType):  # type: ignore[type-arg]  # - click 8.1 takes no subscript
    """A time, which is in UTC unless it has an offset, or an age."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> datetime:
        """Convert the text of an argument."""
        with suppress(click.BadParameter, OverflowError):
            return datetime.now(UTC) - _AGO.convert(re.sub(r"(?i)\sago\s*$", "", value), param, ctx)
        # `fromisoformat` alone takes any character between date and time, also a digit or the sign of an offset.
        parts = _TIME.fullmatch(value.strip().upper().removesuffix("UTC").rstrip())
        try:
            time = datetime.fromisoformat(
                f"{parts['date']}T{parts['time'] or '00'}{parts['zone'] or ''}" if parts else ""
            )
            time = time.replace(tzinfo=time.tzinfo or UTC).astimezone(UTC)
        except (ValueError, OverflowError):
            self.fail(
                "must be a time such as 2026-01-31 or 2026-01-31T08:15:00Z, or an age such as 12h or 30d", param, ctx
            )
        if time > datetime.now(UTC) + _CLOCKS_DIFFER:
            self.fail(f"{format_time(time)} is in the future; without an offset, a time is in UTC", param, ctx)
        return time

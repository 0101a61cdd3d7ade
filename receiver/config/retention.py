"""How long tasks are kept, and how a person writes that. No I/O."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Final, Literal, NamedTuple

from orbit.runtime.settings import SettingsError

RETENTION_VARIABLE: Final = "RECEIVER_RETENTION"

_SHORTEST: Final = timedelta(seconds=1)
_LONGEST: Final = timedelta(days=36_500)
_FAILED: Final = re.compile(r",\s*failed\s*=")
_FORMS: Final = "write 7d for all tasks, 7d,failed=30d to keep failed ones longer, or off"


class Retention(NamedTuple):
    """How long succeeded and cancelled tasks stay, and how long failed ones. `failed` is never the shorter time."""

    finished: timedelta
    failed: timedelta


EMBEDDED_RETENTION: Final = Retention(finished=timedelta(days=7), failed=timedelta(days=30))


def parse_retention(text: str) -> Retention | Literal["off"]:
    """Read `7d`, `7d,failed=30d` or `off`. Raises SettingsError."""
    if text.strip().lower() == "off":
        return "off"
    times = [_duration(one) for one in times_in(text)]
    retention = Retention(finished=times[0], failed=times[-1])
    if retention.failed < retention.finished:
        raise SettingsError(RETENTION_VARIABLE, "must keep failed tasks at least as long as the others")
    return retention


def times_in(text: str) -> list[str]:
    """Split a setting into the time for all tasks and, if it has one, the time for failed ones."""
    return _FAILED.split(text, maxsplit=1)


def _duration(text: str) -> timedelta:
    # Most processes that read the settings have no command line, and need not load click.
    from click import BadParameter

    from orbit.terminal.durations import Duration

    if re.search(r",\s*\d", text):  # a duration would take 7d,30d for 37 days
        raise SettingsError(RETENTION_VARIABLE, f"has two times without names; {_FORMS}")
    try:
        return Duration(_SHORTEST, _LONGEST).convert(text, None, None)
    except BadParameter as error:
        raise SettingsError(RETENTION_VARIABLE, f"{error.message}; {_FORMS}") from None

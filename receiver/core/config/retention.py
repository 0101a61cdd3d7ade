"""Parse the retention settings, which say how long old rows are kept before workers delete them. No I/O."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Final, Literal, NamedTuple

from orbit.runtime.settings import SettingsError

RETENTION_VARIABLE: Final = "RECEIVER_RETENTION"
MESSAGES_VARIABLE: Final = "RECEIVER_MESSAGE_RETENTION"

_SHORTEST: Final = timedelta(seconds=1)
_LONGEST: Final = timedelta(days=36_500)
SHORTEST_IF_SEPARATE: Final = timedelta(days=1)
"""A restore can bring back a waiting row whose task Orbit has removed. The relay only asks about rows of this age."""
_SHORTEST_FOR_MESSAGES: Final = timedelta(days=1)
"""If a message is deleted too early, its duplicate is applied again."""
_FAILED_SEPARATOR: Final = re.compile(r",\s*failed\s*=")
_FORMAT_HINT: Final = "write 7d for all tasks, 7d,failed=30d to keep failed ones longer, or off"


class Retention(NamedTuple):
    """How long succeeded and cancelled tasks stay, and how long failed ones. `failed` is never the shorter time."""

    finished: timedelta
    failed: timedelta


EMBEDDED_RETENTION: Final = Retention(finished=timedelta(days=7), failed=timedelta(days=30))


def parse_retention(text: str) -> Retention | Literal["off"]:
    """Read `7d`, `7d,failed=30d` or `off`. Raises SettingsError."""
    if text.strip().lower() == "off":
        return "off"
    parts = _FAILED_SEPARATOR.split(text, maxsplit=1)
    durations = [_parse_duration(part, RETENTION_VARIABLE, _SHORTEST, _FORMAT_HINT) for part in parts]
    retention = Retention(finished=durations[0], failed=durations[-1])
    if retention.failed < retention.finished:
        raise SettingsError(RETENTION_VARIABLE, "must keep failed tasks at least as long as the others")
    return retention


def parse_message_retention(text: str) -> timedelta | Literal["off"]:
    """Read `90d` or `off`. Raises SettingsError."""
    if text.strip().lower() == "off":
        return "off"
    return _parse_duration(text, MESSAGES_VARIABLE, _SHORTEST_FOR_MESSAGES, "write a time such as 90d, or off")


def refuse_empty_setting(django_settings: object, chosen: object, *, embedded: bool) -> None:
    """Raise SettingsError if tasks would be removed by default, although Django's settings name the retention.

    Its value is then None or empty, which in other settings of Django often means "for ever". With a separate Orbit,
    that is what the default does.
    """
    if embedded and chosen is None and hasattr(django_settings, RETENTION_VARIABLE):
        raise SettingsError(
            RETENTION_VARIABLE,
            'is None or empty, which can mean "keep all tasks" or "the default"; write "off" for the first,'
            ' or "7d,failed=30d" for the second',
        )


def refuse_short_period(retention: Retention | None, *, embedded: bool) -> None:
    """Raise SettingsError if a restore of either database could repeat what retention has removed."""
    if not embedded and retention is not None and retention.finished < SHORTEST_IF_SEPARATE:
        raise SettingsError(
            RETENTION_VARIABLE,
            "must be at least 1d with a separate Orbit, because a restore could otherwise repeat the removed tasks",
        )


def _parse_duration(text: str, variable: str, shortest: timedelta, format_hint: str) -> timedelta:
    # Most processes that read the settings have no command line, and need not load click.
    from click import BadParameter

    from orbit.terminal.durations import Period

    # `Period` adds up the parts of a text, so it would read 7d,30d as 37 days.
    if re.search(r",\s*\d", text):
        raise SettingsError(variable, f"has two times without names; {format_hint}")
    try:
        return Period(shortest, _LONGEST).convert(text, None, None)
    except BadParameter as error:
        raise SettingsError(variable, f"{error.message}; {format_hint}") from None

"""Warn of a RECEIVER_RETENTION that is valid, but may mean something else to its author."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.runtime.settings import Environment
from orbit.terminal.durations import doubt_about, spelled_out
from receiver.config.retention import RETENTION_VARIABLE, times_in
from receiver.django.installed import django_settings, is_running

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.config.retention import Retention


def doubt_about_retention(variables: Mapping[str, str], retention: Retention | None) -> str | None:
    """Return what the setting means and how to say so clearly, or None. `retention` is the one that is in effect."""
    if retention is None:
        return None
    finished, failed = map(spelled_out, retention)
    effect = f"tasks are removed after {finished}" + ("" if failed == finished else f", and failed ones after {failed}")
    if text := Environment(variables).optional(RETENTION_VARIABLE):
        doubt = next(filter(None, map(doubt_about, times_in(text))), None)
        forms = "Write a time such as 6min or 180d, or 7d,failed=30d to keep failed tasks longer"
        return doubt and f"{RETENTION_VARIABLE}: {doubt}, so {effect}. {forms}"
    # In other settings of Django, None often means "for ever".
    if is_running() and hasattr(django_settings(), RETENTION_VARIABLE):
        return (
            f"{RETENTION_VARIABLE}: None or an empty text means the default, so {effect}."
            ' To keep all tasks, set it to "off"; to keep the default, remove the setting'
        )
    return None

"""Warn of settings that have no effect, or that can be read in two ways, such as a retention of "6m"."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from orbit.runtime.logs import get_logger
from orbit.runtime.settings import Environment
from orbit.sdk.errors import InvalidConfiguration
from orbit.terminal.durations import doubt_about, spelled_out
from receiver import features
from receiver.core.config.retention import MESSAGES_VARIABLE, RETENTION_VARIABLE, split_durations
from receiver.core.setup.misspelt import IgnoredSetting, find_ignored

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.core.config.retention import Retention
    from receiver.core.settings import ConsumeSettings

_log: Final = get_logger("receiver.commands.ignored")  # users' filters know this name


def find_ignored_settings(handler: object) -> list[IgnoredSetting]:
    """Return what has no effect in the environment, in Django's settings, and in `handler`, which may be None."""
    return find_ignored(os.environ, _project_settings(), handler)


def _project_settings() -> object:
    return None if (project := features.project()) is None else project.settings


def warn_of_ignored_settings(handler: object) -> None:
    """Log a warning for each setting or task option that has no effect. Raises InvalidConfiguration for a refusal."""
    ignored_settings = find_ignored_settings(handler)
    if refusals := [f"{ignored.reason}; {ignored.todo}" for ignored in ignored_settings if ignored.is_refused]:
        raise InvalidConfiguration("; ".join(refusals))
    for ignored in ignored_settings:
        _log.warning("setting has no effect", reason=ignored.reason, todo=ignored.todo)


def describe_ambiguous_retention(variables: Mapping[str, str], retention: Retention | None) -> str | None:
    """Return a warning if RECEIVER_RETENTION is ambiguous, or None. `retention` is how it was understood."""
    if retention is None:
        return None
    finished, failed = map(spelled_out, retention)
    effect = f"tasks are removed after {finished}" + ("" if failed == finished else f", and failed ones after {failed}")
    if text := Environment(variables).optional(RETENTION_VARIABLE):
        for duration in split_durations(text):
            if ambiguity := doubt_about(duration):
                examples = "Write a time such as 6min or 180d, or 7d,failed=30d to keep failed tasks longer"
                return f"{RETENTION_VARIABLE}: {ambiguity}, so {effect}. {examples}"
        return None
    # In other settings of Django, None often means "for ever".
    if hasattr(_project_settings(), RETENTION_VARIABLE):
        return (
            f"{RETENTION_VARIABLE}: None or an empty text means the default, so {effect}."
            ' To keep all tasks, set it to "off"; to keep the default, remove the setting'
        )
    return None


def describe_ambiguous_period(settings: ConsumeSettings) -> str | None:
    """Return a warning if messages are removed although Django's setting is None, which often means "for ever"."""
    if settings.chosen_message_retention is not None or (period := settings.message_retention) is None:
        return None
    if not hasattr(_project_settings(), MESSAGES_VARIABLE):
        return None
    return (
        f"{MESSAGES_VARIABLE}: None or an empty text means the default, so the keys of first_time are removed after"
        f' {spelled_out(period)}. To keep all keys, set it to "off"; to keep the default, remove the setting'
    )

"""Warn of settings that have no effect, and refuse a retention that would remove tasks too early."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from orbit.runtime.logs import get_logger
from orbit.sdk.errors import InvalidConfiguration
from receiver import features
from receiver.core.config.retention import refuse_empty_setting, refuse_short_period
from receiver.core.setup.misspelt import IgnoredSetting, find_ignored

if TYPE_CHECKING:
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


def check_retention_setting(settings: ConsumeSettings) -> None:
    """Raise SettingsError if a worker would remove tasks that Django's settings may mean to keep, or too early."""
    refuse_empty_setting(_project_settings(), settings.chosen_retention, embedded=settings.embedded)
    refuse_short_period(settings.retention, embedded=settings.embedded)

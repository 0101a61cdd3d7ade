"""Find settings and task options that have no effect, usually because their names are misspelt.

A worker's startup, `receiver doctor` and Django's `check` show them as warnings, and refuse those that were meant to
keep secrets out of the database. A message names what is wrong, but never a value, which may be an encryption key.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.runtime.settings import unless_blank
from receiver import features
from receiver.core.setup.spelling import SETTINGS, similar_setting

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

_SECRECY_SETTING: Final = "RECEIVER_ENCRYPT_ALL"
_TO_ACCEPT: Final = f"if they may be, set {_SECRECY_SETTING} to 0"


class IgnoredSetting(NamedTuple):
    """A setting or a task option that has no effect. `todo` tells the user what to do about it.

    If it `is_refused`, no worker starts until that is done.
    """

    reason: str
    todo: str
    is_refused: bool = False


def ignored_setting(reason: str, todo: str, intended: str, value: object, given: Collection[str]) -> IgnoredSetting:
    """Describe a name that stands for the setting `intended`. It is refused if secrets would be stored without that.

    `given` has the names of the settings that are set. The name may be the application's own, so ours settles it.
    """
    is_on = bool(value) and str(value).strip().lower() not in {"0", "false"}
    if intended == _SECRECY_SETTING and is_on and intended not in given:
        return IgnoredSetting(f"{reason}, so tasks are stored in clear", f"{todo} ({_TO_ACCEPT})", is_refused=True)
    return IgnoredSetting(reason, todo)


def find_ignored(variables: Mapping[str, str], project: object, handler: object) -> list[IgnoredSetting]:
    """Return a warning for each setting or task option that has no effect.

    `variables` is the environment, and `project` is Django's settings or None.
    """
    project_settings = {
        name: getattr(project, name) for name in dir(project) if name.isupper() and similar_setting(name)
    }
    environment_settings = {name: text for name in variables if (text := unless_blank(variables, name))}
    ignored = list(_misspelt_settings(environment_settings, project_settings))
    for feature in features.in_use():
        ignored += feature.ignored_settings(handler, project_settings.keys() | environment_settings.keys())
    return ignored


def _misspelt_settings(
    environment_settings: Mapping[str, str], project_settings: Mapping[str, object]
) -> Iterator[IgnoredSetting]:
    settings = {**environment_settings, **project_settings}
    for name in sorted(settings.keys() - set(SETTINGS)):
        if (intended := similar_setting(name)) is None:
            continue
        # A project may read a variable with the similar name on purpose, and build our setting from it.
        if intended in settings:
            is_mistake = not settings[intended] and name in project_settings and bool(settings[name])
        else:
            is_mistake = True
        if is_mistake:
            reason = f"{name} is not a setting of Result Inbox"
            yield ignored_setting(reason, f"did you mean {intended}?", intended, settings[name], settings)

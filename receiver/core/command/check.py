"""`Check`, the result of one check of `receiver doctor`, and the check for settings that have no effect.

That check is here because both kinds of diagnosis use it: for a project with Orbit, and for one without.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING

from msgspec import UNSET, Struct, UnsetType

from receiver.core.ignored_settings import find_ignored_settings

if TYPE_CHECKING:
    from receiver.core.settings import ConsumeSettings


class CheckState(StrEnum):
    """How a check has turned out. After FAILED, `receiver consume` does not start, or `first_time` cannot work."""

    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"


class Check(Struct, frozen=True, omit_defaults=True):
    """One result in the output. `check` names what was checked, `detail` is the finding, and `advice` what to do."""

    state: CheckState
    check: str
    detail: str | UnsetType = UNSET
    advice: str | UnsetType = UNSET

    def text(self) -> str:
        """Return the plain-text form: one line, and a second one if there is advice."""
        summary = f"{self.state:<9}{self.check}" + ("" if self.detail is UNSET else f": {self.detail}")
        return summary if self.advice is UNSET else f"{summary}\n{'':<9}-> {self.advice}"


def check_ignored_settings(settings: ConsumeSettings | None) -> list[Check]:
    """Return a check for each setting that has no effect, or else one check that says the settings are OK.

    `settings` is None if they could not be loaded, or if the project has no Orbit and so does not need them. The
    environment is still searched then, but the OK is left out.
    """
    if ignored_settings := find_ignored_settings(None if settings is None else settings.handler):
        return [
            Check(CheckState.FAILED if is_refused else CheckState.WARNING, "settings", reason, todo)
            for reason, todo, is_refused in ignored_settings
        ]
    return [] if settings is None else [Check(CheckState.OK, "settings")]

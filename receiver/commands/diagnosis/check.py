"""The result of a check, and the check for ignored settings, which every project gets."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING

from msgspec import UNSET, Struct, UnsetType

from receiver.commands.ignored import find_ignored_settings

if TYPE_CHECKING:
    from receiver.settings import ConsumeSettings


class CheckState(StrEnum):
    """The result of a check. With `failed`, `receiver consume` does not start, or `first_time` cannot work."""

    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"


class Check(Struct, frozen=True, omit_defaults=True):
    """One line of the output. `advice` says what to do."""

    state: CheckState
    check: str
    detail: str | UnsetType = UNSET
    advice: str | UnsetType = UNSET

    def text(self) -> str:
        """Return the lines for people."""
        summary = f"{self.state:<9}{self.check}" + ("" if self.detail is UNSET else f": {self.detail}")
        return summary if self.advice is UNSET else f"{summary}\n{'':<9}-> {self.advice}"


def check_ignored_settings(settings: ConsumeSettings | None) -> list[Check]:
    """Warn of each setting that has no effect."""
    if ignored_settings := find_ignored_settings(None if settings is None else settings.handler):
        return [Check(CheckState.WARNING, "settings", ignored.reason, ignored.todo) for ignored in ignored_settings]
    return [] if settings is None else [Check(CheckState.OK, "settings")]

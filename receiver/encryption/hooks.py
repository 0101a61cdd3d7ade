"""The check of the settings for encryption."""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.core.feature import Feature

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from receiver.core.setup.misspelt import IgnoredSetting


class Hooks(Feature):
    def ignored_settings(self, handler: object, checked: Collection[str]) -> Iterable[IgnoredSetting]:
        """The settings are only read when a task is sent, so nothing else would report a wrong one now."""
        from orbit.sdk.errors import InvalidConfiguration
        from receiver.core.setup.misspelt import IgnoredSetting
        from receiver.encryption.keys import configured_keys, encrypts_all

        for read in (encrypts_all, configured_keys):
            try:
                read()
            except InvalidConfiguration as error:
                yield IgnoredSetting(str(error), "correct it, or tasks cannot be sent")

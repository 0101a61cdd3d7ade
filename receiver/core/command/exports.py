"""Make an application's settings available to a command, without passing secrets on to the programs that it starts."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.runtime.variables import set_privately, set_publicly
from receiver.core.setup.spelling import SETTINGS

if TYPE_CHECKING:
    from collections.abc import Mapping


def export_settings(settings: Mapping[str, str]) -> None:
    """Add them to `VARIABLES`. Only those that are known to be no secrets also go into `os.environ`.

    Any other can be the application's own, such as RECEIVER_API_KEY.
    """
    for name, value in settings.items():
        is_secret = f"{name}_FILE" in SETTINGS  # each secret can also come from a file
        if name in SETTINGS and not is_secret:
            set_publicly(name, value)
        else:
            set_privately(name, value)

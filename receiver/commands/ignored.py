"""The settings and task options that a command's process ignores."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from orbit.runtime.logs import get_logger
from receiver.app.misspelt import find_ignored
from receiver.django.installed import django_settings, is_running

if TYPE_CHECKING:
    from receiver.app.extension import Ignored

_log: Final = get_logger(__name__)


def ignored_with(handler: object) -> list[Ignored]:
    """Return them for this process, whose handler can be None."""
    return find_ignored(os.environ, django_settings() if is_running() else None, handler)


def warn_of_ignored(handler: object) -> None:
    """Log a warning for each."""
    for ignored in ignored_with(handler):
        _log.warning("setting has no effect", reason=ignored.reason, todo=ignored.todo)

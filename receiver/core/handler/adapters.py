"""Converts an object of another framework, such as a Celery app, into a handler for result events.

The framework's integration registers its adapter here, so that this package need not import the framework.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable

ADAPTERS: Final[list[Callable[[object], object | None]]] = []
"""Each adapter returns the handler for an object, or None."""


def as_handler(candidate: Any) -> Any:
    """Return the handler for a framework's object, and anything else as it is. Raises SettingsError."""
    for adapt in ADAPTERS:
        if (handler := adapt(candidate)) is not None:
            return handler
    return candidate

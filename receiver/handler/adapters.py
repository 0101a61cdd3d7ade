"""Objects of other frameworks that a user can name as the handler, such as a Celery app."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable

ADAPTERS: Final[list[Callable[[object], object | None]]] = []
"""Each returns the handler that stands for an object, or None. `receiver.app.extension.register` adds them."""


def as_handler(candidate: Any) -> Any:
    """Return the handler that stands for a framework's object, and anything else as it is. Raises SettingsError."""
    for adapt in ADAPTERS:
        if (handler := adapt(candidate)) is not None:
            return handler
    return candidate

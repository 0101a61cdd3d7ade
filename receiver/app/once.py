"""Recognise a task whose whole function is inside `once`, and which is therefore safe to repeat."""

from __future__ import annotations

from typing import Final

MARKER_ATTRIBUTE: Final = "_receiver_once"
"""The attribute in which the function that `once` returns refers to itself."""

DEFAULT_MAX_ATTEMPTS: Final = 10
"""The default of `max_attempts` for such a task."""


def is_wholly_once(function: object) -> bool:
    """A decorator around `once` copies the mark, but does not count, because it can have effects of its own."""
    return function is not None and getattr(function, MARKER_ATTRIBUTE, None) is function

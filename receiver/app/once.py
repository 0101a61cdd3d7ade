"""Recognise a task whose whole function is decorated with `once`."""

from __future__ import annotations

from typing import Final

MARKER_ATTRIBUTE: Final = "_receiver_once"
"""The attribute in which the function that `once` returns refers to itself."""

DEFAULT_MAX_ATTEMPTS: Final = 10


def is_wholly_once(function: object) -> bool:
    """Whether `once` is the outermost decorator of this function.

    Another decorator around it copies the marker, but does not count, because it can have side effects of its own.
    """
    return function is not None and getattr(function, MARKER_ATTRIBUTE, None) is function

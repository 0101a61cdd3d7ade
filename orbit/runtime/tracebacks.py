"""Prepare an exception's traceback for formatting, with its texts cut. They may contain data.

Python splits a text into lines to format it, which takes 30 times the memory of a text with short lines.
"""

from __future__ import annotations

from traceback import TracebackException
from typing import Any, Final

from orbit.runtime.exceptions import traceback_of

TEXT_MAX: Final = 32_000
"""More than any caller keeps of a whole traceback."""

_GAP: Final = "[...]"


def shorten(text: str, most: int) -> str:
    """Leave out the middle: a traceback begins with the cause and ends with the exception."""
    half = (most - len(_GAP)) // 2
    return text if len(text) <= most else f"{text[:half]}{_GAP}{text[-half:]}"


def cut_traceback(error: BaseException) -> TracebackException:
    """Return the traceback, in which each message and note has at most TEXT_MAX characters.

    This runs the exception's code, which can raise anything.
    """
    whole = TracebackException(type(error), error, traceback_of(error), compact=True)
    waiting: list[Any] = [whole]
    while waiting:
        part = waiting.pop()
        part._str = shorten(part._str, TEXT_MAX)  # noqa: SLF001 - no public way
        if type(part.__notes__) is list:
            part.__notes__ = [shorten(note, TEXT_MAX) if type(note) is str else note for note in part.__notes__]
        waiting += filter(None, (part.__cause__, part.__context__, *(part.exceptions or ())))
    return whole

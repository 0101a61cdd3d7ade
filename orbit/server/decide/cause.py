"""Say in one line why a task has not succeeded. Tasks with the same line are counted and repaired together."""

from __future__ import annotations

import re
from typing import Final

from orbit.protocol.http.causes import readable

_CLASS_MAX: Final = 128
_IN_CLASS: Final = str.maketrans(dict.fromkeys(".<>\\", "_"))
"""What the name of a class can have besides identifiers: `f.<locals>.Error`, and escapes."""
_LINE: Final = re.compile(r"[^\x00-\x1f\x7f]{1,200}:[0-9]{1,9}")
_PATH: Final = re.compile(r"\$[\w.\[\]]{0,200}")


def cause_of(error_code: str, outcome: str | None, exception: str | None, line: str | None, at: str | None) -> str:
    """Return `Class at file:line`, `CODE at $.field`, or else the task's error code.

    The other arguments are the outcome of the last attempt, and the members of its result. The result of a FAILED
    attempt belongs to the application, so it only counts if it has both a class and a line.
    """
    if exception is not None and _is_class(exception):
        if line is not None and _LINE.fullmatch(line):
            return readable(f"{exception} at {line}")
        if outcome == "UNKNOWN":  # some stored reports have no line
            return readable(exception)
    if error_code == "INVALID_PAYLOAD" and at is not None and _PATH.fullmatch(at):
        return f"{error_code} at {at}"
    return error_code


def _is_class(name: str) -> bool:
    return 0 < len(name) <= _CLASS_MAX and f"_{name.translate(_IN_CLASS)}".isidentifier()

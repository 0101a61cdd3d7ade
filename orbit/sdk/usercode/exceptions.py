"""What logs say about the exception of a user's function: its class and line, and on request its text."""

from __future__ import annotations

import os
import traceback
from collections.abc import Callable, Mapping
from typing import Any, Final

from orbit.runtime.exceptions import CLASS_NAME_MAX, class_name, is_a, line_of, members, traceback_of
from orbit.runtime.records import DETAILS_VARIABLE, logs_details
from orbit.runtime.settings import Environment, SettingsError
from orbit.sdk.errors import InvalidConfiguration

__all__ = [
    "CLASS_NAME_MAX",
    "class_name",
    "details",
    "is_a",
    "line_of",
    "logs_details",
    "members",
    "traceback_text",
    "wants_details",
]

MESSAGE_MAX: Final = 2_000
TRACEBACK_MAX: Final = 16_000
"""How many characters `details` keeps."""


def wants_details(variables: Mapping[str, str] = os.environ) -> bool:
    """Whether logs may have the text of exceptions. Call it at the start: a wrong value raises InvalidConfiguration."""
    try:
        value = Environment(variables).text(DETAILS_VARIABLE, "0").lower()
    except SettingsError as error:
        raise InvalidConfiguration(str(error)) from None
    if value not in {"1", "true", "0", "false"}:
        raise InvalidConfiguration(f"{DETAILS_VARIABLE}: must be 1, true, 0 or false")
    return value in {"1", "true"}


def details(error: BaseException) -> dict[str, Any]:
    """Return the log fields `error_message`, `traceback` and `exc_info`, or none without ORBIT_LOG_TRACEBACKS=1.

    This never raises. The traceback has no local variables, and its line ends are its only control characters.
    """
    if not logs_details():
        return {}
    message = _written(lambda: str(error), "<the exception cannot be turned into text>")
    return {"error_message": _printable(message), "traceback": traceback_text(error), "exc_info": error}


def traceback_text(error: BaseException) -> str:
    """Return the traceback with the exception's text, which may contain data. This never raises."""
    trace = _written(lambda: "".join(traceback.format_exception(error)), "") or _written(
        lambda: "".join(traceback.format_tb(traceback_of(error))) + class_name(error),
        class_name(error),
    )
    # Each line has its own limit, so that a long message does not push the frames out.
    lines = (_printable(line) for line in trace.rstrip("\n").split("\n"))
    return _shorten("\n".join(lines), TRACEBACK_MAX)


def _written(write: Callable[[], str], otherwise: str) -> str:
    try:
        return str.__str__(write())
    except BaseException:  # noqa: BLE001 - the exception's own code may raise anything
        return otherwise


def _printable(line: str) -> str:
    signs = (sign if sign.isprintable() else ascii(sign)[1:-1] for sign in _shorten(line, MESSAGE_MAX))
    return _shorten("".join(signs), MESSAGE_MAX)


def _shorten(text: str, most: int) -> str:
    """Leave out the middle: a traceback begins with the cause and ends with the exception."""
    half = (most - len("[...]")) // 2
    return text if len(text) <= most else f"{text[:half]}[...]{text[-half:]}"

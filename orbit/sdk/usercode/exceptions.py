"""What logs say about the exception of a user's function: its class and line, and on request its text."""

from __future__ import annotations

import dis
import os
import traceback
from collections.abc import Callable, Mapping
from types import FrameType
from typing import Any, Final

from orbit.runtime.exceptions import CLASS_NAME_MAX, class_name, is_a, line_of, members, traceback_of
from orbit.runtime.records import DETAILS_VARIABLE, logs_details
from orbit.runtime.settings import Environment, SettingsError
from orbit.runtime.tracebacks import cut_traceback, shorten
from orbit.sdk.errors import InvalidConfiguration

__all__ = [
    "CLASS_NAME_MAX",
    "class_name",
    "details",
    "is_a",
    "is_ours",
    "line_of",
    "logs_details",
    "members",
    "own_text",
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


def is_ours(frame: FrameType) -> bool:
    """Whether a frame runs code of this project."""
    return str(frame.f_globals.get("__name__")).partition(".")[0] in {"orbit", "receiver"}


def own_text(error: BaseException) -> str | None:
    """Return the text of an exception that a `raise` in this project has made, or else None.

    We write such texts for the user. That of any other exception may contain data, also if a library raised it for us.
    """
    last = traceback_of(error)
    while last is not None and last.tb_next is not None:
        last = last.tb_next
    if last is None or not is_ours(last.tb_frame):
        return None
    raised = dis.opname[last.tb_frame.f_code.co_code[last.tb_lasti]] == "RAISE_VARARGS"
    return _printable(_written(lambda: str(error), "")) if raised else None


def traceback_text(error: BaseException) -> str:
    """Return the traceback with the exception's text, which may contain data. This never raises."""
    trace = _written(lambda: "".join(cut_traceback(error).format()), "") or _written(
        lambda: "".join(traceback.format_tb(traceback_of(error))) + class_name(error),
        class_name(error),
    )
    # Each line has its own limit, so that a long message does not push the frames out.
    lines = (_printable(line) for line in trace.rstrip("\n").split("\n"))
    return shorten("\n".join(lines), TRACEBACK_MAX)


def _written(write: Callable[[], str], otherwise: str) -> str:
    try:
        return str.__str__(write())
    except BaseException:  # noqa: BLE001 - the exception's own code may raise anything
        return otherwise


def _printable(line: str) -> str:
    signs = (sign if sign.isprintable() else ascii(sign)[1:-1] for sign in shorten(line, MESSAGE_MAX))
    return shorten("".join(signs), MESSAGE_MAX)

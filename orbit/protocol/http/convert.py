"""Read JSON as a struct, with errors that name the place but contain no data."""

from __future__ import annotations

import re
from typing import Final, TypeVar

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.patterns import in_words

S = TypeVar("S", bound=msgspec.Struct)

_AT: Final = re.compile(r" - at `\$(?P<path>[^`]*)`$")
_MISSING: Final = re.compile(r"Object missing required field `(?P<name>\w+)`")
# These two messages of msgspec contain received data. All others only contain types and limits.
_UNKNOWN: Final = "Object contains unknown field"
_NO_SUCH_VALUE: Final = "Invalid enum value"


def convert(data: bytes | msgspec.Raw, struct: type[S]) -> S:
    """Read strict JSON as the struct. Raises InvalidValue."""
    problem: InvalidValue
    try:
        return msgspec.json.decode(data, type=struct)
    except msgspec.ValidationError as error:
        problem = _problem(str(error))
    raise problem


def _problem(message: str) -> InvalidValue:
    """Convert an error message of msgspec, so that it contains no received data."""
    at = _AT.search(message)
    path = at["path"].lstrip(".") if at else ""
    message = message[: at.start()] if at else message
    missing = _MISSING.match(message)
    if missing:
        return InvalidValue(f"{path}.{missing['name']}".lstrip("."), "is required")
    if message.startswith(_UNKNOWN):
        return InvalidValue(path or "body", "has an unknown member")
    if message.startswith(_NO_SUCH_VALUE):
        return InvalidValue(path or "body", "is not one of the allowed values")
    return InvalidValue(path or "body", in_words(message[:1].lower() + message[1:]))

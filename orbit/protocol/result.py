"""Check a task's result and return its canonical text.

The limits are part of the protocol and cannot be configured. A result may have fewer nested levels than a frame,
because it is sent inside frames: first in a report, and later in an event in a delivery.
"""

from __future__ import annotations

from typing import Final

import msgspec

from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.json import strict
from orbit.protocol.json.strict import Value
from orbit.protocol.limits import Limits

RESULT_BYTES_MAX: Final = Limits().result_bytes
"""The maximum size of a result's canonical text."""
RESULT_DEPTH_MAX: Final = Limits().content_depth
"""The maximum number of nested arrays and objects in a result."""
_RECEIVED_BYTES_MAX: Final = Limits().frame_bytes


def result_text(value: bytes | Value, path: str = "result") -> str:
    """Return the canonical text of a result given as a JSON document or as a parsed value.

    A document is `bytes`, or `msgspec.Raw` if it is part of a frame. Numbers keep their text. Raises InvalidValue for
    null, for anything that is not strict JSON, for more than 28 levels and for more than 256 KiB. Numbers can have any
    size here. The server checks them later with `check_numbers`.
    """
    try:
        if isinstance(value, bytes | msgspec.Raw):
            value = strict.parse(bytes(value), max_bytes=_RECEIVED_BYTES_MAX, max_depth=RESULT_DEPTH_MAX)
        elif strict.depth(value) > RESULT_DEPTH_MAX:
            raise InvalidValue(path, f"nests more than {RESULT_DEPTH_MAX} levels deep")
        text = strict.canonical(value)
    except InvalidJSON as error:
        failure = error.reason
    else:
        if value is None:
            raise InvalidValue(path, "must not be null; leave it out")
        if len(text) > RESULT_BYTES_MAX:
            raise InvalidValue(path, f"is larger than {RESULT_BYTES_MAX} bytes")
        return text.decode()
    raise InvalidValue(path, f"is not strict JSON: {failure}")


def check_numbers(text: str, limits: Limits, path: str = "body.result") -> None:
    """Check the numbers in a result's canonical text against the server's limits. Raises InvalidValue."""
    data = text.encode()
    strict.number_bounds(strict.parse(data, max_bytes=len(data)), limits, path)

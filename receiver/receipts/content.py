"""Computes the digest of the argument `content` of `once` and `first_time`. No I/O.

Both functions skip work whose key has already committed. With `content`, the caller also says which data that work was
for, and its digest is stored with the key. If the key comes again with another digest, the call is not a repetition,
and raises Conflict instead of being skipped. Because digests are stored, the way to compute them may never change.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence, Set
from datetime import UTC, date, datetime, time
from decimal import Decimal
from enum import Enum
from uuid import UUID


class Conflict(RuntimeError):
    """A key has come again with other content. Repeating the call cannot cure that."""

    def __init__(self, message: str = "an earlier step of this task has other content than its receipt") -> None:
        super().__init__(message)


def digest_of(content: object) -> str | None:
    """Return the SHA-256 of bytes, of a text's UTF-8, or of other data as sorted JSON. Raises TypeError."""
    if content is None:
        return None
    if isinstance(content, bytes | bytearray | memoryview):
        return hashlib.sha256(content).hexdigest()
    text = content if isinstance(content, str) else _json_of(content)
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()


def differs(stored: str | None, given: str | None) -> bool:
    """Whether two digests conflict. None matches any, because a deploy can begin or cease to pass the content."""
    return stored is not None and given is not None and stored != given


def _json_of(content: object) -> str:
    return json.dumps(_to_json_data(content), sort_keys=True, separators=(",", ":"))


def _to_json_data(content: object) -> object:  # noqa: PLR0911 - one for each type
    """Convert data to JSON's types, so that it has the same digest in a retry, which gets its arguments through JSON.

    Any other object, such as a Django or pydantic model, raises TypeError. If its fields were hashed, a deploy that
    adds a field would turn each repeated message into a conflict.
    """
    match content:
        case Enum():
            return _to_json_data(content.value)
        case None | str() | int() | float():
            return content
        case bytes() | bytearray():
            return content.hex()
        case Decimal() | UUID():
            return str(content)
        case datetime() if content.tzinfo is not None:
            return content.astimezone(UTC).isoformat()
        case date() | time():
            return content.isoformat()
        case Mapping():
            return {str(_to_json_data(name)): _to_json_data(member) for name, member in content.items()}
        case Set():
            return sorted(map(_json_of, content))
        case Sequence():
            return [_to_json_data(item) for item in content]
    raise TypeError(
        f"content must be bytes, a str, or plain data such as a list of dicts, but it has a {type(content).__name__}"
    )

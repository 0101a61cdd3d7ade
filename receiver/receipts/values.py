"""How the keys and the return values of `once` are stored. No I/O. Receipts have these forms, so they may only grow.

A value is JSON in ASCII, in which a list begins with the name of a class: `["tuple", 1, ["Decimal", "9.90"]]`. So it
comes back as it was, and no code runs when it is read. Any other value that can be a task's result, such as a
dataclass, is `["json", its JSON]`, and comes back as the function's return annotation says.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID

from orbit.protocol.limits import Limits
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.app.signatures import result_decoder
from receiver.encryption.cipher import decrypt, encrypt

VALUE_BYTES: Final = 1024 * 1024

_MICROSECOND: Final = timedelta(microseconds=1)
_COLLECTIONS: Final = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}
_CODECS: Final[dict[type, tuple[Callable[[Any], object], Callable[[Any], object]]]] = {
    bytes: (lambda value: b64encode(value).decode(), b64decode),
    Decimal: (str, Decimal),
    UUID: (str, UUID),
    datetime: (datetime.isoformat, datetime.fromisoformat),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    timedelta: (lambda value: value // _MICROSECOND, lambda count: count * _MICROSECOND),
}
_DECODERS: Final = {kind.__name__: decode for kind, (_, decode) in _CODECS.items()}


def key_text(key: object) -> str:
    """Return the text of a key. Raises TypeError for one that could read differently in the next attempt.

    A retry gets its arguments through JSON, so 7 and "7" are one key, and so are a tuple and a list.
    """
    if isinstance(key, Enum):
        return key_text(key.value)
    if isinstance(key, tuple | list):
        return f"[{','.join(map(key_text, key))}]"
    if isinstance(key, datetime) and key.tzinfo is not None:
        key = key.astimezone(UTC)
    if isinstance(key, date):
        return json.dumps(key.isoformat())
    if isinstance(key, str | int | UUID):
        return json.dumps(str(key))
    raise TypeError(f"once: key must be a str, an int, a UUID, a date, or a tuple of these, not {type(key).__name__}")


def dump(value: object, *, is_encrypted: bool) -> str:
    """Return the stored form of a value. Raises ValueError, which says why it has none, without any content."""
    try:
        text = json.dumps(_tagged(value), separators=(",", ":"))
    except (TypeError, RecursionError):
        text = json.dumps(["json", _as_result(value)])
    if len(text) > VALUE_BYTES:
        raise ValueError(f"it has more than {VALUE_BYTES} bytes")
    return json.dumps(["encrypted", encrypt(text.encode())]) if is_encrypted and value is not None else text


def load(text: str, function: Callable[..., object]) -> Any:
    """Undo `dump` for a value of this function. Raises ValueError, and what `decrypt` raises."""
    match json.loads(text):
        case ["encrypted", ciphertext]:
            return load(decrypt(ciphertext).decode(), function)
        case ["json", result]:
            try:
                return result_decoder(function)(result)
            except (InvalidConfiguration, ValueError):
                raise ValueError("it cannot be read as the function's return annotation says") from None
        case tagged:
            return _untagged(tagged)


def _as_result(value: object) -> str | None:
    limits = Limits()
    try:
        return text_of(value, limits)
    except Unfit as error:
        raise ValueError(f"it is not JSON: {error.part}") from None
    except TooLarge:
        raise ValueError(f"it has more than {limits.result_bytes} bytes") from None


def _tagged(value: Any) -> object:
    """Raises TypeError. A subclass of dict, list, str or int, such as Counter, becomes an instance of its base."""
    kind = type(value)
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, dict):
        return ["dict", *(_tagged(part) for pair in value.items() for part in pair)]
    if isinstance(value, list):
        return ["list", *map(_tagged, value)]
    if kind in _COLLECTIONS.values():
        return [kind.__name__, *map(_tagged, value)]
    if kind in _CODECS:
        return [kind.__name__, _CODECS[kind][0](value)]
    raise TypeError(kind.__name__)


def _untagged(tagged: Any) -> object:
    if not isinstance(tagged, list):
        return tagged
    tag, *members = tagged
    if tag in _DECODERS:
        return _DECODERS[tag](members[0])
    items = [_untagged(member) for member in members]
    return dict(zip(items[::2], items[1::2], strict=True)) if tag == "dict" else _COLLECTIONS[tag](items)

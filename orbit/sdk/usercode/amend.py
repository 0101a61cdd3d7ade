"""Correct the JSON that msgspec and Pydantic have written for a value.

- A set is sorted, because its own order differs between processes, and equal payloads must have equal JSON.
- A Decimal that was a number in JSON is a number again.
- A model's field gets the key that the model reads, if its aliases for writing and for reading differ.
- NaN and infinity, for which both write null, are refused.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from itertools import repeat
from typing import Any, Final

import msgspec

from orbit.protocol.json import strict
from orbit.protocol.json.fractions import fraction_text, was_number
from orbit.protocol.json.hints import fields_of, is_model, keys_read
from orbit.sdk.usercode.standins import plain

_SIMPLE: Final = frozenset({str, int, bool, type(None)})
_DEPTH_MAX: Final = 100
"""More than a payload or a result may have, so that their own limits give the error."""


def amended(value: object, data: bytes) -> bytes:
    """Correct `data`, which was written for `value`. Raises ValueError, and what the value raises."""
    if _is_ordinary(value):
        return data
    return msgspec.json.encode(_amend(value, strict.parse(data, max_bytes=len(data), max_depth=_DEPTH_MAX)))


def _is_ordinary(value: object) -> bool:
    """Whether there is nothing to correct. Most values end here, so this is written for speed."""
    level: list[Any] = [value]
    while level:
        below: list[Any] = []
        for item in level:
            kind: Any = type(item)
            if kind is dict:
                below += item.values()
            elif kind is list or kind is tuple:
                below += item
            elif kind is float:
                if not math.isfinite(item):
                    return False
            elif (names := _written_fields(kind)) is not None:
                below += map(getattr, repeat(item), names, repeat(None))
            elif is_model(kind):
                return False
            elif (meant := _meant(item)) is not item:
                below.append(meant)
            elif isinstance(item, set | frozenset | dict | list | tuple) or was_number(item):
                return False
        level = [item for item in below if type(item) not in _SIMPLE]
    return True


@lru_cache(maxsize=1_024)
def _written_fields(kind: Any) -> tuple[str, ...] | None:
    """Return the attributes that msgspec writes. It leaves out the private ones of attrs, which may form a circle."""
    if (names := fields_of(kind)) is None or is_model(kind):
        return None
    return tuple(name for name in names if not (name[0] == "_" and hasattr(kind, "__attrs_attrs__")))


def _meant(value: Any) -> Any:
    return value.value if isinstance(value, Enum) else plain(value)


def _amend(value: Any, written: Any) -> Any:
    """Walk through a value and its JSON side by side. What a model's serializer has reshaped stays as it is."""
    if type(value) in _SIMPLE:
        return written
    if fields_of(type(value)) is not None:
        return _amend_record(value, written)
    if (meant := _meant(value)) is not value:
        return _amend(meant, written)
    if isinstance(value, Iterator) or (isinstance(value, float) and written is None and not math.isfinite(value)):
        raise ValueError  # Pydantic writes an iterator, but only the first time
    if isinstance(value, Decimal) and was_number(value) and written == str(value):
        return msgspec.Raw(fraction_text(value))
    return _amend_collection(value, written)


def _amend_collection(value: Any, written: Any) -> Any:
    if isinstance(value, dict) and isinstance(written, dict) and dict.__len__(value) == len(written):
        members = dict(value.items() if isinstance(value, OrderedDict) else dict.items(value))
        parts: Iterable[object] = map(members.get, written) if members.keys() == written.keys() else members.values()
        return dict(zip(written, map(_amend, parts, written.values()), strict=True))
    if isinstance(value, list | tuple | set | frozenset) and isinstance(written, list) and len(value) == len(written):
        items = list(map(_amend, value, written))
        return sorted(items, key=_place) if isinstance(value, set | frozenset) else items
    return written


def _place(item: object) -> tuple[bool, Decimal, bytes]:
    """Numbers come first, by their value. Everything else is sorted by its JSON."""
    text = msgspec.json.encode(item)
    is_number = text[0] in b"-0123456789"
    return not is_number, Decimal(text.decode() if is_number else 0), text


def _amend_record(value: Any, written: Any) -> Any:
    kind = type(value)
    fields = fields_of(kind) or {}
    if getattr(kind, "__pydantic_root_model__", False):
        return _amend(value.root, written)
    if isinstance(value, msgspec.Struct) and isinstance(written, list):
        tag = [] if kind.__struct_config__.tag is None else [None]
        return list(map(_amend, [*tag, *msgspec.structs.astuple(value)], written))
    if not isinstance(written, dict):
        return written
    if not is_model(kind) and len(fields) == len(written) and fields.keys().isdisjoint(written):
        fields = dict(zip(fields, written, strict=True))  # a model also gives its aliases to the dataclasses in it
    parts = {key: getattr(value, name, None) for name, key in fields.items()}
    renamed: dict[str, str] = {}
    if is_model(kind):
        parts |= value.model_extra or {}
        renamed = {key: read[0] for name, key in fields.items() if (read := keys_read(kind, name)) and key not in read}
    corrected = {renamed.get(key, key): _amend(parts.get(key), part) for key, part in written.items()}
    if len(corrected) != len(written):
        raise ValueError
    return corrected

"""Enums to which a newer Orbit can add values."""

from __future__ import annotations

import re
from contextvars import ContextVar
from enum import StrEnum
from typing import Final, Self, TypeVar

import msgspec

T = TypeVar("T")

_IN_RESPONSE: Final = ContextVar("in_response", default=False)
# Values are shown in logs and terminals.
_WORD: Final = re.compile(r"[A-Za-z][A-Za-z0-9._-]{0,63}")


class OpenEnum(StrEnum):
    """In a response, an unknown value keeps its text and equals no member. Anywhere else it is a ValueError."""

    @classmethod
    def _missing_(cls, value: object) -> Self | None:
        if not (_IN_RESPONSE.get() and isinstance(value, str) and _WORD.fullmatch(value)):
            return None
        unknown = str.__new__(cls, value)
        unknown._name_ = unknown._value_ = value
        return unknown


def decode_response(data: bytes, kind: type[T]) -> T:
    """Decode a response from Orbit, keeping unknown values of open enums. Raises msgspec.DecodeError."""
    token = _IN_RESPONSE.set(True)
    try:
        return msgspec.json.decode(data, type=kind)
    finally:
        _IN_RESPONSE.reset(token)

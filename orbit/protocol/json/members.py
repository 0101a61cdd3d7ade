"""Read the members of an untrusted JSON object, and check which are required, optional or unknown."""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from functools import cache
from typing import Any, TypeVar

from orbit.protocol.errors import InvalidValue

T = TypeVar("T")
E = TypeVar("E", bound=StrEnum)


def read_object(
    value: object, path: str, required: frozenset[str], optional: frozenset[str] = frozenset(), *, lenient: bool = False
) -> dict[str, Any]:
    """Return `value` as an object that has all `required` members and, unless `lenient`, no unknown ones.

    Raises InvalidValue.
    """
    if not isinstance(value, dict):
        raise InvalidValue(path, "must be an object")
    if not value.keys() >= required:
        raise InvalidValue(f"{path}.{min(required - value.keys())}", "is required")
    if not lenient and len(value) > len(required) and value.keys() - required - optional:
        # Do not include the member's name, because it is text from the sender.
        raise InvalidValue(path, "has a member that is not declared")
    return value


def read_list(
    value: object, path: str, item: Callable[[object, str], T], *, most: int, least: int = 1
) -> tuple[T, ...]:
    """Read a list of `least` to `most` items with `item(value, path)`. Raises InvalidValue."""
    if not isinstance(value, list) or not least <= len(value) <= most:
        raise InvalidValue(path, f"must be a list of {least} to {most} items")
    return tuple([item(element, f"{path}[{index}]") for index, element in enumerate(value)])


def read_flag(value: object, path: str) -> bool:
    """Read true or false. Raises InvalidValue."""
    if not isinstance(value, bool):
        raise InvalidValue(path, "must be true or false")
    return value


def read_text(value: object, path: str, *, most: int, least: int = 1) -> str:
    """Read any text of `least` to `most` characters. Raises InvalidValue."""
    if not isinstance(value, str) or not least <= len(value) <= most:
        raise InvalidValue(path, f"must be a text of {least} to {most} characters")
    return value


def read_word(kind: type[E], value: object, path: str) -> E:
    """Read a member of an enum. Raises InvalidValue."""
    word: E | None = _words(kind).get(value) if isinstance(value, str) else None
    if word is None:
        raise InvalidValue(path, "must be one of " + ", ".join(kind))
    return word


@cache
def _words(kind: type[StrEnum]) -> dict[str, Any]:
    return {word.value: word for word in kind}

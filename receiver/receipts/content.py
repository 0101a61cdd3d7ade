"""Computes the digest of the argument `content` of `once` and `first_time`. No I/O.

If a key comes again with another digest, the call is not a repetition, and raises Conflict instead of being skipped.
Because digests are stored, each must match its content for ever.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence, Set
from datetime import UTC, date, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID

MAX_DEPTH: Final = 1000
"""Python's default recursion limit, which has bounded the content of stored digests."""
_TOO_DEEP: Final = f"content contains itself, or is nested too deeply; lists and dicts can have {MAX_DEPTH} levels"


class Conflict(RuntimeError):
    """A key has come again with other content. Repeating the call cannot cure that."""

    def __init__(self, message: str = "an earlier step of this task has other content than its receipt") -> None:
        super().__init__(message)


def digest_of(content: object) -> str | None:
    """Return the SHA-256 of bytes, of a text's UTF-8, or of other data as sorted JSON. Raises TypeError and ValueError.

    If a form has a repeated field, a space and a second SHA-256 follow. That is what 0.9.0 has stored, which saw only
    one value of each field.
    """
    if content is None:
        return None
    if isinstance(content, bytes | bytearray | memoryview):
        return hashlib.sha256(content).hexdigest()
    texts = [content] if isinstance(content, str) else _json_texts(content)
    return " ".join(hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest() for text in texts)


def part_to_store(digest: str) -> str:
    """Return the 64 characters that `differs` needs of a stored digest."""
    return digest.partition(" ")[0]


def differs(stored: str | None, given: str | None) -> bool:
    """Whether two digests conflict. None matches any, because a deploy can begin or cease to pass the content."""
    return stored is not None and given is not None and part_to_store(stored) not in given.split()


def _json_texts(content: object) -> list[str]:
    encoder = _Encoder(keeps_repeated_fields=True)
    try:
        texts = [encoder.encode(content)]
        if encoder.has_repeated_fields:
            texts.append(_Encoder(keeps_repeated_fields=False).encode(content))
    except RecursionError:  # Sets and keys recurse. Callers would take this RuntimeError for a conflict.
        raise ValueError(_TOO_DEEP) from None
    return texts


class _Encoder:
    """Writes data as JSON, so that it has the same digest in a retry, which gets its arguments through JSON."""

    def __init__(self, *, keeps_repeated_fields: bool) -> None:
        self._keeps_repeated_fields = keeps_repeated_fields
        self.has_repeated_fields = False

    def encode(self, content: object) -> str:
        data = self._convert(content)
        try:
            return json.dumps(data, sort_keys=True, separators=(",", ":"))
        except RecursionError:
            return _dump_without_recursion(data)

    def _convert(self, content: object) -> object:
        """Convert data to JSON's types. It loops, so that the possible depth does not depend on the caller's stack."""
        root = [content]
        pending: list[tuple[Any, int]] = [(root, 0)]
        while pending:
            container, depth = pending.pop()
            if depth > MAX_DEPTH:
                raise ValueError(_TOO_DEEP)
            for place, member in container.items() if isinstance(container, dict) else enumerate(container):
                container[place] = converted = self._convert_top_level(member)
                if isinstance(converted, (dict, list)):
                    pending.append((converted, depth + 1))
        return root[0]

    def _convert_top_level(self, content: object) -> object:  # noqa: PLR0911 - one for each type
        """Return a scalar of JSON, or a new list or dict whose members are yet to be converted.

        Any other object, such as a Django or pydantic model, raises TypeError. If its fields were hashed, a deploy that
        adds a field would turn each repeated message into a conflict.
        """
        match content:
            case Enum():
                return self._convert_top_level(content.value)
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
                return self._fields_of(content)
            case Set():
                return sorted(map(self.encode, content))
            case Sequence():
                return list(content)
        raise TypeError(
            "content must be bytes, a str, or plain data such as a list of dicts, but it has a"
            f" {type(content).__name__}"
        )

    def _fields_of(self, mapping: Mapping[object, object]) -> dict[str, object]:
        fields = list(mapping.items())
        if self._keeps_repeated_fields and type(mapping) is not dict:
            repeated = [(name, values) for name, values in _value_lists(mapping) if len(values) > 1]
            self.has_repeated_fields |= bool(repeated)
            fields += repeated
        return {name if type(name) is str else str(self._convert(name)): value for name, value in fields}


def _value_lists(mapping: Any) -> Iterable[tuple[object, list[object]]]:
    """Return each name with all its values, of which the `items` of most multi-dicts show only one."""
    cls = type(mapping)  # some mappings answer to any attribute
    if hasattr(cls, "getlist") and hasattr(cls, "lists"):  # Django and Werkzeug
        return list(mapping.lists())
    values_by_name: dict[object, list[object]] = {}
    for name, value in mapping.multi_items() if hasattr(cls, "multi_items") else mapping.items():  # Starlette
        values_by_name.setdefault(name, []).append(value)
    return values_by_name.items()


def _dump_without_recursion(data: object) -> str:
    """Return the same compact, sorted text as `json.dumps`, which is faster but needs stack for each level."""
    end = object()
    parts: list[str] = []
    pending: list[tuple[str, object]] = [("", data)]  # each value, with the text that precedes it
    while pending:
        prefix, value = pending.pop()
        parts.append(prefix)
        if isinstance(value, dict):
            brackets, members = "{}", [(f"{json.dumps(name)}:", value[name]) for name in sorted(value)]
        elif isinstance(value, list):
            brackets, members = "[]", [("", item) for item in value]
        else:
            parts.append("" if value is end else json.dumps(value))
            continue
        parts.append(brackets[0])
        pending.append((brackets[1], end))
        pending += [(f",{label}", member) for label, member in reversed(members[1:])]
        pending += members[:1]
    return "".join(parts)

"""Format objects for printing, one line for each, as `name=value` or as JSON.

The members have the same names as in the HTTP interface. Payloads, results and evidence are only printed on request.
They are written as canonical JSON, and a text with whitespace, quotes or control characters as a JSON string. So each
object stays on one line, and the terminal does not interpret its contents.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable
from typing import Final, TypeAlias

import msgspec

from orbit.protocol.json import strict

Members: TypeAlias = dict[str, msgspec.Raw]

DOCUMENTS: Final = frozenset({"payload", "result", "evidence"})
_PLAIN: Final = re.compile(r'[^\s"=\\{\[][^\s"=\\]*')
_ANY_SIZE: Final = 1 << 31


def members(value: msgspec.Struct | msgspec.Raw) -> Members:
    """Return the members of an object as Orbit sent them, each as JSON text."""
    return msgspec.json.decode(msgspec.json.encode(value), type=Members)


def shown(given: Members, *, first: Iterable[str] = (), documents: Collection[str] = ()) -> Members:
    """Move the members named in `first` to the front, and remove all documents except those in `documents`."""
    ordered = {name: given[name] for name in first if name in given} | given
    return {name: value for name, value in ordered.items() if name not in DOCUMENTS or name in documents}


def at_end(given: Members, name: str) -> Members:
    """Move a member to the end, if it is there. Programs rely on the order of a line, so newer members come last."""
    return dict(sorted(given.items(), key=lambda member: member[0] == name))


def line(given: Members, *, as_json: bool) -> str:
    """Format one line."""
    if as_json:
        return printable(strict.canonical({name: _value(raw) for name, raw in given.items()}).decode())
    return " ".join(f"{name}={_text(raw)}" for name, raw in given.items())


def plain(raw: msgspec.Raw) -> str:
    """Return a value for people: a text without quotes, and a list of texts with commas between them."""
    value = _value(raw)
    if isinstance(value, str):
        return printable(value)
    if isinstance(value, list) and value and all(isinstance(item, str) for item in value):
        return printable(", ".join(map(str, value)))
    return printable(strict.canonical(value).decode())


def word(text: str) -> msgspec.Raw:
    """Return a text as the value of a member."""
    return msgspec.Raw(json.dumps(text).encode())


def _value(raw: msgspec.Raw) -> strict.Value:
    return strict.parse(bytes(raw), max_bytes=_ANY_SIZE)


def _text(raw: msgspec.Raw) -> str:
    value = _value(raw)
    if isinstance(value, str) and value.isprintable() and _PLAIN.fullmatch(value):
        return value
    return printable(strict.canonical(value).decode())


def printable(text: str) -> str:
    """Escape characters that are not printable. In JSON, they can only be in strings."""
    if text.isprintable():
        return text
    return "".join(sign if sign.isprintable() else json.dumps(sign)[1:-1] for sign in text)

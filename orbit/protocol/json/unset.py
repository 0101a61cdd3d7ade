"""Carry through a payload's JSON which fields of a Pydantic model were never set. No I/O.

Pydantic takes every field that is in the JSON as set, so `exclude_unset` would no longer leave any out. Omitting them
would not do, because a default can have another value in the reader's process, as that of `default_factory=uuid4` has.
So a model's object keeps all fields, and gets one more member, which lists the unset ones:

    {"name": "Ann", "email": null, "$orbit:unset": ["email"]}

Stored tasks have this member, so its form may never change. A result gets none, because users store its JSON as it is.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from orbit.protocol.json import strict
from orbit.protocol.json.hints import fields_of, is_model, keys_read

MEMBER: Final = "$orbit:unset"
_MEMBER_BYTES: Final = MEMBER.encode()
_DEPTH_MAX: Final = 100
"""More than a payload may have, so that its own limit gives the error."""


def lost_unset(given: Any, arrived: Any) -> list[str]:
    """Return the fields that are unset in the model `given`, and set in the one that was read from its JSON."""
    return [
        name
        for name, field in type(given).model_fields.items()
        if name in arrived.model_fields_set and name not in given.model_fields_set and not _is_tag(field.annotation)
    ]


def _is_tag(hint: object) -> bool:
    """A tag such as `kind: Literal["cat"] = "cat"` can have no other value, so being set says nothing."""
    return typing.get_origin(hint) is typing.Literal and len(typing.get_args(hint)) == 1


def with_unset(text: bytes, given: object, arrived: object) -> bytes | None:
    """Add the lists to the JSON of `given`, which was read as `arrived`. Return None if it needs none."""
    document = _parse(text)
    originals = {id(members): model for model, members in _models(given, document)}
    is_needed = False
    for model, members in _models(arrived, document):
        if id(members) in originals and (names := lost_unset(originals[id(members)], model)):
            members[MEMBER] = sorted(names)
            is_needed = True
    return msgspec.json.encode(document) if is_needed else None


def may_list_unset(text: str | bytes) -> bool:
    return MEMBER in text if isinstance(text, str) else _MEMBER_BYTES in text


def decode_with_unset(text: str | bytes, decode: Callable[[bytes], Any]) -> Any:
    """Decode JSON without its lists, which a model may refuse as extra input, and then apply them to the models."""
    document = _parse(text.encode() if isinstance(text, str) else text)
    lists = dict(_take_lists(document))
    value = decode(msgspec.json.encode(document))
    for model, members in _models(value, document):
        model.model_fields_set.difference_update(lists.get(id(members), ()))
    return value


def _parse(text: bytes) -> Any:
    return strict.parse(text, max_bytes=len(text), max_depth=_DEPTH_MAX)


def _take_lists(part: object) -> Iterator[tuple[int, list[str]]]:
    """Remove the lists from a document, and yield each with the `id` of its object."""
    if isinstance(part, dict):
        if isinstance(names := part.get(MEMBER), list) and all(isinstance(name, str) for name in names):
            yield id(part), part.pop(MEMBER)
        part = list(part.values())
    for item in part if isinstance(part, list) else ():
        yield from _take_lists(item)


def _models(value: Any, written: Any) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Walk through a value and its JSON side by side, and yield each model with its object.

    A set has no order by which to find its items, and is skipped.
    """
    kind = type(value)
    pairs: Iterable[tuple[Any, Any]] = ()
    if not isinstance(written, dict | list):
        return
    if getattr(kind, "__pydantic_root_model__", False):
        pairs = [(value.root, written)]
    elif isinstance(written, list):
        if isinstance(value, list | tuple) and len(value) == len(written):
            pairs = zip(value, written, strict=True)
    elif (fields := fields_of(kind)) is not None:
        if is_model(kind):
            yield value, written
        pairs = [(getattr(value, name, None), _member(written, kind, name, key)) for name, key in fields.items()]
    elif isinstance(value, dict):
        if any(key in written for key in value):
            pairs = [(part, written.get(key)) for key, part in value.items()]
        elif len(value) == len(written):  # the keys were converted, and kept their order
            pairs = zip(value.values(), written.values(), strict=True)
    for pair in pairs:
        yield from _models(*pair)


def _member(written: dict[str, Any], kind: type, name: str, key_written: str) -> Any:
    keys = [*keys_read(kind, name), key_written] if is_model(kind) else [key_written]
    return next((written[key] for key in keys if key in written), None)

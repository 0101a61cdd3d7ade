"""Compare a payload or a result with what its function would get, and name the first part that differs.

A conversion that the function's type asks for is no change: a dict for a dataclass, a text for a datetime, or what a
validator makes of its input. Nor is a list for a tuple, or a dict for a dataclass, because JSON has nothing else.
But bytes travel as base64, which no type asks for, so a text for bytes and bytes for a text are changes.

Two changes leave the values equal, so they need a second look: a model forgets which fields were unset, and a union
such as `float | Decimal` chooses its other class.

Most changes leave a value that correct code can use, such as the text of a time. A few *falsify* it: the function gets
a value of the type that it expects, but with another meaning, and cannot tell. A field that the type does not read
counts as such in a payload, unless it is a dict's key that Pydantic reads, which ignores such keys by its own rules.
In a result it does not, because the stored result still has it.
"""

from __future__ import annotations

import typing
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec

from orbit.protocol.json.hints import alternatives, classes_in, field_hints, fields_of, is_model, keys_read, time_class
from orbit.protocol.json.unset import lost_unset
from orbit.sdk.usercode.exceptions import class_name
from orbit.sdk.usercode.results import Unfit, payload_of, step_to
from orbit.sdk.usercode.standins import plain

_BINARY: Final = (bytes, bytearray, memoryview)
_SCALARS: Final = (str, int, float, Decimal, type(None))


class Change(NamedTuple):
    """`text` is a part of a sentence. If the change falsifies the value, `remedy` says how to avoid that."""

    text: str
    remedy: str | None = None


class Place(NamedTuple):
    """Where two values are compared. If `converted`, code of an enclosing type may have changed the value.

    `is_strict` says that a dict's unknown key falsifies the value, and `is_payload` that a subclass's own field does.
    """

    path: str
    hints: list[Any]
    converted: bool
    name_keys: bool
    is_payload: bool = False
    is_strict: bool = False

    def remedy_for_drop(self) -> str:
        remedy = "correct its name, add it to the type, or leave it out"
        return remedy if self.name_keys else f"{remedy}. ORBIT_LOG_TRACEBACKS=1 shows the name"

    def below(self, step: str, field: object = None) -> Place:
        """Return the place of an item or member. It may have any type that one of the alternatives gives it."""
        hints: list[Any] = []
        for hint in self.hints:
            kind = typing.get_origin(hint) or hint
            if isinstance(kind, type) and (fields := field_hints(kind)):
                hints += [list(fields.values())[field]] if _is_index(field, fields) else [fields.get(field, Any)]  # type: ignore[call-overload]
            elif arguments := [argument for argument in typing.get_args(hint) if argument is not ...]:
                hints.append(arguments[field] if kind is tuple and _is_index(field, arguments) else arguments[-1])  # type: ignore[call-overload]
        return self._replace(
            path=self.path + step, hints=[alternative for hint in hints for alternative in alternatives(hint)]
        )

    def of_keys(self) -> Place:
        """Return the place of a dict's keys."""
        keys = [key for hint in self.hints for key in typing.get_args(hint)[:1]]
        return self._replace(hints=[alternative for key in keys for alternative in alternatives(key)])

    def declares(self, value: object) -> bool:
        kinds = [typing.get_origin(hint) or hint for hint in self.hints]
        return any(kind is type(value) or (kind is typing.Literal and type(value) in (str, int)) for kind in kinds)

    def is_open(self) -> bool:
        """Whether the type says nothing here, so that the function gets plain JSON."""
        return not self.hints or any(hint in (Any, object) or isinstance(hint, typing.TypeVar) for hint in self.hints)


def first_change(
    given: object, arrived: object, hint: object, *, name_keys: bool, is_payload: bool = False
) -> Change | None:
    """Return the first change that falsifies, or else the first one. It has no values, and keys only if `name_keys`."""
    place = Place("$", alternatives(hint), False, name_keys, is_payload)
    change = None
    if not _is_kept_whole(given, arrived):
        is_strict = is_payload and not any(map(is_model, classes_in(hint)))
        for found in _changes(given, arrived, place._replace(is_strict=is_strict)):
            if found.remedy:
                return found
            change = change or found
    if change is None and _can_hide_changes(hint):
        return next(_hidden_changes(given, arrived, place), None)
    return change


def _is_kept_whole(given: object, arrived: object) -> bool:
    """A shortcut for plain JSON that its type keeps whole."""
    with suppress(Exception):
        return bool(given == arrived or given == msgspec.to_builtins(arrived, builtin_types=_BINARY))
    return False


def _is_index(field: object, parts: typing.Sized) -> bool:
    return isinstance(field, int) and field < len(parts)


def _equal(given: object, arrived: object) -> bool:
    try:
        return bool(given == arrived)
    except Exception:  # noqa: BLE001 - such as an array in a model; what cannot be compared is not reported
        return True


def _changes(given: Any, arrived: Any, place: Place) -> Iterator[Change]:
    if _equal(given, arrived) or isinstance(given, msgspec.Raw) or isinstance(arrived, msgspec.Raw):
        return
    if type(given) is not type(arrived) and fields_of(type(given)) and fields_of(type(arrived)):
        yield from _of_members(given, arrived, place)
        if place.declares(given):
            yield _as_other_class(given, arrived, place)._replace(remedy="give each class of the union a tag field")
        elif isinstance(given, type(arrived)):
            yield _as_other_class(given, arrived, place)
    elif _is_root(given) or _is_root(arrived):
        inner = place.below("", "root") if _is_root(arrived) else place
        inner = inner._replace(converted=place.converted or not _is_root(given))
        given, arrived = (value.root if _is_root(value) else value for value in (given, arrived))
        yield from _changes(given, arrived, inner)
    elif _has_members(given := plain(given)) and _has_members(arrived):
        yield from _of_members(given, arrived, place)
    elif isinstance(given, list | tuple) and isinstance(arrived, list | tuple) and len(given) == len(arrived):
        for number, pair in enumerate(zip(given, arrived, strict=True)):
            if not _equal(*pair):
                yield from _changes(*pair, place.below(f"[{number}]", number))
    elif isinstance(given, set | frozenset) and isinstance(arrived, set | frozenset):
        yield from _of_set(given, arrived, place)
    elif not _is_same(given, arrived):
        yield from _of_leaf(given, arrived, place)


def _of_leaf(given: Any, arrived: Any, place: Place) -> Iterator[Change]:
    if isinstance(given, _BINARY) and arrived in ((text := b64encode(given)), text.decode()):
        remedy = None if place.is_open() else "decode it, or declare bytes there"
        yield Change(f"the {class_name(given)} at {place.path} arrives in base64", remedy)
    elif place.converted and not _is_json_of(given, arrived):
        return  # the type's own code has made this value
    elif isinstance(given, str) and isinstance(arrived, _BINARY):
        yield Change(f"the text at {place.path} is read as base64", "give bytes, or declare str there")
    elif _is_masked(given, arrived):
        remedy = "declare str there, or give the field a serializer that calls get_secret_value()"
        yield Change(f"the {class_name(given)} at {place.path} arrives as its mask", remedy)
    elif type(given) is type(arrived) or (_is_number(given) and _is_number(arrived)):
        yield Change(f"{place.path} arrives with another value")
    elif (
        place.is_open()
        or (place.declares(given) and not isinstance(given, list | tuple | dict))
        or (isinstance(given, Enum) and isinstance(arrived, Enum) and given.name != arrived.name)
    ):
        yield _as_other_class(given, arrived, place)


def _is_masked(given: object, arrived: object) -> bool:
    """Whether a secret of Pydantic has arrived as the asterisks that hide it."""
    if not hasattr(type(given), "get_secret_value"):
        return False
    value = reveal() if (reveal := getattr(arrived, "get_secret_value", None)) else arrived
    return _equal(value, str(given).encode() if isinstance(value, bytes) else str(given))


def _is_json_of(given: object, arrived: object) -> bool:
    with suppress(Unfit):  # a model may write a part that has no JSON of its own
        return _equal(msgspec.json.decode(payload_of(given)), arrived)
    return False


def _as_other_class(given: object, arrived: object, place: Place) -> Change:
    return Change(f"the {class_name(given)} at {place.path} arrives as {class_name(arrived)}")


def _is_root(value: object) -> bool:
    return bool(getattr(type(value), "__pydantic_root_model__", False))


def _has_members(value: object) -> bool:
    return isinstance(value, dict) or fields_of(type(value)) is not None


def _is_number(value: object) -> bool:
    return isinstance(value, int | float | Decimal)


def _is_same(given: Any, arrived: Any) -> bool:
    if isinstance(given, str) and isinstance(arrived, _BINARY):
        return given.encode() == arrived  # as a model reads it
    if _is_number(given) and _is_number(arrived):
        return given == arrived or Decimal(str(given)) == Decimal(str(arrived))  # by its digits, 0.1 is Decimal("0.1")
    if type(given) is type(arrived) and time_class(type(given)) and getattr(given, "tzinfo", None):
        # In the hour that a zone repeats, Python takes no datetime as equal to one of another zone.
        return bool(given.isoformat() == arrived.isoformat())
    return _equal(given, arrived)


def _of_set(given: Any, arrived: Any, place: Place) -> Iterator[Change]:
    """Pair the items by their JSON."""
    by_text = {payload_of(element): element for element in arrived}
    for element in given - arrived:
        if (text := payload_of(element)) in by_text:
            yield from _changes(element, by_text[text], place.below("[...]"))
        elif not place.converted and (place.below("").declares(element) or _is_number(element)):
            yield Change(f"{place.path} arrives with other items")


def _members(value: Any, *, by_name: bool) -> Mapping[Any, Any]:
    if isinstance(value, dict):
        return dict(dict.items(value))
    kind = type(value)
    members = {
        name if by_name else (keys_read(kind, name) or [key])[0] if is_model(kind) else key: part
        for name, key in (fields_of(kind) or {}).items()
        if (part := getattr(value, name, msgspec.UNSET)) is not msgspec.UNSET
    }
    return members | ((value.model_extra or {}) if is_model(kind) else {})


def _of_members(given: Any, arrived: Any, place: Place) -> Iterator[Change]:
    kind = type(arrived)
    if isinstance(arrived, dict):
        yield from _of_dict(_members(given, by_name=False), arrived, place)
        return
    own = isinstance(given, kind)
    fields, members = fields_of(kind) or {}, _members(arrived, by_name=True)
    names = {key: name for name, key in fields.items()}
    if own:
        names = {name: name for name in fields}
    elif is_model(kind):
        names = {key: name for name in fields for key in keys_read(kind, name)}
    has_code = is_model(kind) or hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__")
    is_falsified = (place.is_payload if own else place.is_strict) and not place.converted
    place = place._replace(hints=[kind], converted=(has_code and not own) or place.converted)
    for number, (key, part) in enumerate(_members(given, by_name=own).items(), 1):
        name = names.get(key, None if key in fields else key)
        if name not in members:
            if own or not _takes_unknown(kind, key):
                path = place.path + step_to(number, key if place.name_keys else None)
                remedy = place.remedy_for_drop() if is_falsified else None
                yield Change(f"{path} is dropped, because {kind.__name__} does not read it", remedy)
        elif not _equal(part, members[name]):
            yield from _changes(part, members[name], place.below(f".{name}" if name in fields else "[...]", name))


def _takes_unknown(kind: Any, key: object) -> bool:
    """Whether a class may have used a key that is none of its fields, or says itself that it ignores such keys."""
    if issubclass(kind, msgspec.Struct):
        return bool(key == kind.__struct_config__.tag_field)
    if not is_model(kind):
        return False
    aliases = [field.validation_alias for field in kind.model_fields.values()]
    return (
        kind.model_config.get("extra") == "ignore"
        or key in kind.model_computed_fields
        or any(validator.info.mode != "after" for validator in kind.__pydantic_decorators__.model_validators.values())
        or any(
            getattr(choice, "path", [None])[0] == key
            for alias in aliases
            for choice in getattr(alias, "choices", [alias])
        )
    )


def _of_dict(given: Mapping[Any, Any], arrived: dict[Any, Any], place: Place) -> Iterator[Change]:
    if len(given) == len(arrived) and given.keys() != arrived.keys():  # the keys were converted, and kept their order
        for key, other in zip(given, arrived, strict=True):
            yield from map(_as_key, _changes(key, other, place.of_keys()))
        arrived = dict(zip(given, arrived.values(), strict=True))
    for number, (key, part) in enumerate(given.items(), 1):
        step = step_to(number, key if place.name_keys else None)
        if key in arrived:
            if not _equal(part, arrived[key]):
                yield from _changes(part, arrived[key], place.below(step, key if isinstance(key, str) else None))
        elif not place.converted:
            remedy = place.remedy_for_drop() if place.is_strict and any(map(_is_typed_dict, place.hints)) else None
            yield Change(f"{place.path}{step} is dropped, because the type does not have it", remedy)


def _is_typed_dict(hint: Any) -> bool:
    return hasattr(typing.get_origin(hint) or hint, "__total__")  # also one of typing_extensions


def _as_key(change: Change) -> Change:
    return change._replace(text=f"as a key, {change.text}")


def _can_hide_changes(hint: Any) -> bool:
    try:
        return _has_model_or_decimal(hint)
    except TypeError:  # the cache needs a hash, which not every annotation has
        return True


@lru_cache(maxsize=1024)
def _has_model_or_decimal(hint: Any) -> bool:
    return any(kind is Decimal or is_model(kind) for kind in classes_in(hint))


def _hidden_changes(given: Any, arrived: Any, place: Place) -> Iterator[Change]:
    """Find what `==` does not notice, in values that have no other change."""
    if isinstance(given, _SCALARS):
        if type(given) is not type(arrived) and type(given) in place.hints and type(arrived) in place.hints:
            yield _as_other_class(given, arrived, place)
        return
    if fields_of(type(arrived)):
        place = place._replace(hints=[type(arrived)])
        if is_model(type(given)) and is_model(type(arrived)):
            yield from _of_unset_fields(given, arrived, place)
    elif isinstance(given, dict) and isinstance(arrived, dict):
        of_keys = place.of_keys()
        for key, other in zip(given, arrived, strict=False):
            if _is_same(key, other):  # a TypedDict can arrive in another order
                yield from map(_as_key, _hidden_changes(key, other, of_keys))
    for step, field, part, other in _pairs(given, arrived, name_keys=place.name_keys):
        if not (type(part) is type(other) and isinstance(part, _SCALARS)):  # finding a place is slow
            yield from _hidden_changes(part, other, place.below(step, field))


def _of_unset_fields(given: Any, arrived: Any, place: Place) -> Iterator[Change]:
    for name in lost_unset(given, arrived):
        yield Change(
            f"the unset field {place.path}.{name} arrives as set, so exclude_unset does not leave it out; set it,"
            ' or pass model_dump(mode="json", by_alias=True, exclude_unset=True) instead of the model'
        )


def _pairs(given: Any, arrived: Any, *, name_keys: bool) -> Iterator[tuple[str, object, Any, Any]]:
    """Yield the parts that belong together, each after the arguments for `Place.below`."""
    if (fields := fields_of(type(arrived))) and _has_members(given):
        own = isinstance(given, type(arrived))
        members = _members(given, by_name=own)
        for name, key in fields.items():
            if (found := name if own else key) in members:
                yield f".{name}", name, members[found], getattr(arrived, name, None)
    elif isinstance(given, dict) and isinstance(arrived, dict):
        for number, (key, part) in enumerate(given.items(), 1):
            if key in arrived:
                step = step_to(number, key if name_keys else None)
                yield step, key if isinstance(key, str) else None, part, arrived[key]
    elif isinstance(given, list | tuple) and isinstance(arrived, list | tuple):
        for number, (part, other) in enumerate(zip(given, arrived, strict=False)):
            yield f"[{number}]", number, part, other
    elif isinstance(given, set | frozenset) and isinstance(arrived, set | frozenset):
        equals = {element: element for element in arrived}
        yield from (("[...]", None, element, equals[element]) for element in given if element in equals)

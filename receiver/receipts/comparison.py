"""Compares the return value of a function of `once` with the value that is read back from its stored form. No I/O.

A later attempt of the task skips the function and gets the stored value, so that must be the same value. A *conversion*
is a difference that the manual allows.

`==` cannot tell: a class can leave fields out of it, NaN differs from itself, and a float equals a Decimal. So the two
values are compared part by part. This is stricter than for a task's result, for which a list counts as a tuple.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, time
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

from orbit.protocol.json.hints import alternatives, fields_of, is_model
from orbit.sdk.usercode.changes import Place, first_change
from orbit.sdk.usercode.exceptions import class_name
from orbit.sdk.usercode.results import step_to
from orbit.sdk.usercode.standins import plain

_CONTAINERS: Final = (dict, list, tuple, set, frozenset)


class Change(NamedTuple):
    """A difference between the two values. `text` is a part of a sentence, and shows neither values nor keys."""

    text: str
    is_conversion: bool = False
    """Whether it is a documented conversion: a subclass becomes its base, a record plain JSON, or a field its declared
    type."""


def changes(original: object, loaded: object, hint: object) -> Iterator[Change]:
    """Yield the differences. `hint` is the function's return annotation.

    Comparing calls the values' own methods, such as `__eq__`, and so can raise whatever those raise. No path shows the
    keys of a dict, which can be the user's data.
    """
    return _compare(original, loaded, Place("$", alternatives(hint), converted=False, name_keys=False))


def is_record(value: object) -> bool:
    return fields_of(type(value)) is not None


def parts_of(value: Any) -> dict[Any, Any]:
    if is_record(value):
        fields = {name: getattr(value, name, None) for name in fields_of(type(value)) or ()}
        return fields | ((value.model_extra or {}) if is_model(type(value)) else {})
    if isinstance(value, dict):
        return dict(value.items())
    return dict(enumerate(value)) if isinstance(value, _CONTAINERS) else {}


def as_base(value: Any) -> Any:
    """Return an instance of a subclass, or an equal stand-in such as a lazy text, as an instance of the plain class."""
    if isinstance(value, dict):
        return value if type(value) is dict else dict(value.items())
    for base in _CONTAINERS:
        if isinstance(value, base):
            return value if type(value) is base else base(value)
    if isinstance(value, UUID):
        return value if type(value) is UUID else UUID(int=value.int)
    # `plain` converts a subclass of `str` or `int`, a lazy text and the like. Its answer only counts if it is the
    # value's base class or equals the value.
    plain_value = plain(value)
    return (
        plain_value if plain_value is value or isinstance(value, type(plain_value)) or plain_value == value else value
    )


def _compare(original: Any, loaded: Any, place: Place) -> Iterator[Change]:
    if is_record(original):
        yield from _compare_records(original, loaded, place)
        return
    if type(original) is not type(loaded):
        needs_own_class = isinstance(original, tuple) and place.declares(original)
        if needs_own_class or type(base := as_base(original)) is not type(loaded):
            yield _class_change(original, loaded, place, is_conversion=_is_declared_conversion(original, loaded, place))
            return
        yield _class_change(original, loaded, place, is_conversion=True)
        original = base
    if isinstance(original, _CONTAINERS) and len(original) != len(loaded):
        yield Change(f"{place.path} comes back with another length")
    elif isinstance(original, dict):
        yield from _compare_dicts(original, loaded, place)
    elif isinstance(original, list | tuple):
        for number, (item, other) in enumerate(zip(original, loaded, strict=True)):
            yield from _compare(item, other, place.below(f"[{number}]", number))
    elif isinstance(original, set | frozenset):
        for item, other in _pair_items(original, loaded):
            yield from _compare(item, other, place.below("[...]"))
    elif not _is_same(original, loaded):
        yield Change(f"{place.path} comes back with another value")


def _compare_dicts(original: dict[Any, Any], loaded: dict[Any, Any], place: Place) -> Iterator[Change]:
    for number, (key, other) in enumerate(_pair_items(original, loaded), 1):
        step = step_to(number, None)  # such as `[member 2]`, which does not show the key
        yield from _compare(key, other, place.of_keys()._replace(path=f"the key of {place.path}{step}"))
        yield from _compare(original[key], loaded[other], place.below(step, key if isinstance(key, str) else None))


def _pair_items(original: Any, loaded: Any) -> Iterator[tuple[Any, Any]]:
    """Pair the items of two sets, or the keys of two dicts, of one length."""
    equals = {item: item for item in loaded}
    others = (item for item in loaded if item not in original)
    for item in original:
        yield item, equals[item] if item in equals else next(others)


def _compare_records(original: Any, loaded: Any, place: Place) -> Iterator[Change]:
    cls = type(loaded)
    if type(original) is not cls:
        if not is_record(loaded):
            needs_record = any(isinstance(hint, type) and fields_of(hint) is not None for hint in place.hints)
            yield _class_change(original, loaded, place, is_conversion=not needs_record)
            return
        if place.declares(original) or not isinstance(original, cls):
            yield _class_change(original, loaded, place, is_conversion=_is_declared_conversion(original, loaded, place))
            return
        yield _class_change(original, loaded, place, is_conversion=True)
    # From here on, the class's own annotations say what its fields are read as.
    inside = place._replace(hints=[cls], converted=True)
    original_members, loaded_members = parts_of(original), parts_of(loaded)
    for name, loaded_member in loaded_members.items():
        step = f".{name}" if name in (fields_of(cls) or ()) else "[...]"
        yield from _compare(original_members.get(name), loaded_member, inside.below(step, name))
    if type(original) is cls and original_members.keys() != loaded_members.keys():
        yield Change(f"{place.path} comes back with other fields")
    if type(original) is cls and is_model(cls) and original.__pydantic_private__ != loaded.__pydantic_private__:
        yield Change(f"{place.path} comes back with other private attributes")


def _is_declared_conversion(original: Any, loaded: Any, place: Place) -> bool:
    """Whether a value has only changed its class because the annotation asks for that, and has lost nothing.

    This only applies to a record or to a value inside of one.
    """
    if not (place.converted or is_record(original)) or place.is_open() or place.declares(original):
        return False
    return all(first_change(original, loaded, hint, name_keys=False) is None for hint in place.hints)


def _class_change(original: object, loaded: object, place: Place, *, is_conversion: bool) -> Change:
    return Change(f"the {class_name(original)} at {place.path} comes back as {class_name(loaded)}", is_conversion)


def _is_same(original: Any, loaded: Any) -> bool:
    if isinstance(original, float | Decimal) and str(original) == str(loaded):
        return True  # also for NaN
    if isinstance(original, datetime | time) and original.isoformat() == loaded.isoformat():
        # `==` would not do. In the hour that repeats when daylight saving time ends, Python regards a datetime as
        # different from every datetime in another zone, even from one with the same offset.
        return True
    if hasattr(original, "tolist"):
        return bool(original.tolist() == loaded.tolist())  # the `==` of an array gives another array
    cls: Any = type(original)
    if cls.__eq__ is object.__eq__ and hasattr(original, "__dict__"):  # its `==` only compares identity
        return bool(vars(original) == vars(loaded))
    return bool(original == loaded)
